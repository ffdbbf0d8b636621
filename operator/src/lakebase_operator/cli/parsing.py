"""Click, with the habits that scripts rely on: options may be shortened, and an option is never taken for a value."""

import os
import re
from collections.abc import Callable, Sequence
from typing import Any

import click
from click.shell_completion import CompletionItem, shell_complete

from lakebase_operator.cli.verb_loader import load

_OPTION = re.compile(r"-(?![0-9]*\.?[0-9]+$)[^ ]+")
"""Neither a negative number nor a text with a space, such as SQL that begins with a comment."""


def value(name: str) -> Callable[[object], object]:
    """Returns the type of a parameter that the function of this name in `values.py` reads."""
    return lambda typed: load(f"values:{name}")(typed) if isinstance(typed, str) else typed


def option(names: str, metavar: str, text: str, **more: Any) -> click.Option:
    """Returns an option; without `metavar`, a flag. names: its spellings, and the parameter's name if that differs."""
    return click.Option(names.split(), metavar=metavar or None, is_flag=None if metavar else True, help=text, **more)


class Verb(click.Command):
    """A command whose function is imported when it runs."""

    def __init__(
        self,
        name: str,
        text: str,
        functions: Sequence[str],
        params: Sequence[click.Parameter],
        *,
        exclusive: Sequence[str] = (),
        needs: str = "",
        forms: Sequence[Verb] = (),
        epilog: str | None = None,
    ) -> None:
        """functions: the first is called with the others and the parameters. exclusive: sets of options that exclude each other.

        needs: options of which one is required. forms: subcommands, such as `branch list`.
        """
        super().__init__(name, params=list(params), help=f"{text}.", short_help=text, epilog=epilog)
        self.functions, self._exclusive, self._needs = functions, exclusive, needs.split()
        self.forms = {str(form.name): form for form in forms}

    def parse_args(self, ctx: click.Context, args: list[str]) -> list[str]:
        if ctx.resilient_parsing:
            return super().parse_args(ctx, args)
        options, operands = _split(self, ctx, args)
        rest = super().parse_args(ctx, [*options, "--", *operands])
        given = {word.partition("=")[0] for word in options}
        for names in self._exclusive:
            if len(both := sorted(given.intersection(names.split()))) > 1:
                ctx.fail(f"{both[0]} is not allowed with {both[1]}")
        if self._needs and given.isdisjoint(self._needs):
            ctx.fail(f"an option is required: {' or '.join(self._needs)}")
        return rest

    def invoke(self, ctx: click.Context) -> int | None:
        first, *others = map(load, self.functions)
        # `-n` and `--context` may stand before the verb, too.
        inherited = {key: found for key, found in ctx.find_root().params.items() if ctx.params.get(key, "") is None}
        return first(*others, **ctx.params | inherited)

    def format_epilog(self, ctx: click.Context, formatter: click.HelpFormatter) -> None:
        Program(commands=list(self.forms.values())).format_commands(ctx, formatter)
        super().format_epilog(ctx, formatter)

    def shell_complete(self, ctx: click.Context, incomplete: str) -> list[CompletionItem]:
        forms = [CompletionItem(name) for name in self.forms if name.startswith(incomplete)]
        return forms + super().shell_complete(ctx, incomplete)


class Program(click.Group):
    """Verbs, listed in the order given."""

    def run(self, name: str, words: list[str]) -> int | None:
        """Runs a command line, or completes one for a shell. Raises: SystemExit after the help or a usage error."""
        if instruction := os.environ.get(_variable(name)):
            return shell_complete(self, {}, name.replace(" ", "-"), _variable(name), instruction)
        try:
            with self.make_context(name, words, help_option_names=["-h", "--help"], max_content_width=120) as context:
                return self.invoke(context)
        except click.UsageError as error:
            error.show()
            raise SystemExit(error.exit_code) from None
        except click.exceptions.Exit as end:
            raise SystemExit(end.exit_code) from None

    def list_commands(self, ctx: click.Context) -> list[str]:
        return list(self.commands)

    def parse_args(self, ctx: click.Context, args: list[str]) -> list[str]:
        if ctx.resilient_parsing:
            return super().parse_args(ctx, args)
        if not args:
            click.echo(ctx.get_help())
            ctx.exit(2)
        options, rest = _split(self, ctx, args)
        return super().parse_args(ctx, [*options, *rest])

    def resolve_command(
        self, ctx: click.Context, args: list[str]
    ) -> tuple[str | None, click.Command | None, list[str]]:
        name, verb, rest = super().resolve_command(ctx, args)
        if not isinstance(verb, Verb) or not verb.forms:
            return name, verb, rest
        if ctx.resilient_parsing:
            return (name, verb.forms[rest[0]], rest[1:]) if rest and rest[0] in verb.forms else (name, verb, rest)
        inner = click.Context(verb, ctx, name)
        options, operands = _split(verb, inner, rest)
        # `kubectl lakebase branch list` is about a lakebase named `list`.
        has_more = len(operands) > sum(isinstance(param, click.Argument) for param in verb.params)
        if operands and operands[0] in verb.forms and (has_more or "--help" in options):
            return f"{name} {operands[0]}", verb.forms[operands[0]], [*options, "--", *operands[1:]]
        if has_more and all(word.split("=")[0] in _options(verb, inner) for word in options):
            inner.fail(f"No such command {operands[0]!r}: write one of {', '.join(verb.forms)}.")
        return name, verb, rest


def print_completion(shell: str) -> int:
    """The verb `completion`."""
    root = click.get_current_context().find_root()
    name = str(root.info_name)
    return shell_complete(root.command, {}, name.replace(" ", "-"), _variable(name), f"{shell}_source")


def _variable(program: str) -> str:
    return f"_{re.sub('[ -]', '_', program).upper()}_COMPLETE"


def _options(command: click.Command, ctx: click.Context) -> dict[str, click.Option]:
    options = [param for param in command.get_params(ctx) if isinstance(param, click.Option)]
    return {name: each for each in options for name in (*each.opts, *each.secondary_opts)}


def _split(command: click.Command, ctx: click.Context, words: list[str]) -> tuple[list[str], list[str]]:
    """Returns the options, each as one word `--name` or `--name=value`, and the other words. Raises: click.UsageError."""
    known, rest = _options(command, ctx), list(words)
    for form in command.forms.values() if isinstance(command, Verb) else ():
        # The value of an option that only a subcommand has is no operand either.
        known = {name: each for name, each in _options(form, ctx).items() if name in words} | known
    passes_on = any(param.name == "passed_on" for param in command.params)
    options: list[str] = []
    operands: list[str] = []
    while rest and (word := rest.pop(0)) != "--":
        name, equals, text = word.partition("=")
        if name not in known and word[:2] in known:
            name, equals, text = word[:2], "=", word[2:]
        longer = (
            [each for each in known if each.startswith(name) and not known[each].hidden]
            if re.match("--.", name)
            else []
        )
        names = [name] if name in known else [each for each in longer if each == _spelling(known[each], each)]
        has_value = bool(rest) and not _OPTION.fullmatch(rest[0])
        if passes_on and operands and "-n" in known and not _is_plugins(word, has_value):
            names = []
        if passes_on and set(names) == {"--branch", "--before"}:
            # Scripts wrote `psql --b` before there was `--before`.
            names = ["--branch"]
        if len(names) > 1:
            ctx.fail(f"{name} could mean {' or '.join(names)}")
        if not names:
            is_unknown = _OPTION.fullmatch(word) and not passes_on
            (options if is_unknown else operands).append(word)
            if operands and isinstance(command, click.Group):
                break
            continue
        found = known[names[0]]
        if found.is_flag and text and word == name + text:
            # Short options in one word, as in `-yn shop`.
            rest.insert(0, f"-{text}")
            equals = text = ""
        elif not found.is_flag and not equals:
            if not has_value and not str(found.metavar).startswith("["):
                ctx.fail(f"Option {names[0]!r} requires an argument.")
            equals, text = "=", rest.pop(0) if has_value else ""
        options.append(f"{_spelling(found, names[0])}{equals}{text}")
    return options, operands + rest


def _spelling(option: click.Option, typed: str) -> str:
    """Returns the option's last long name, or its `--no-` form. Only that can be shortened, so a new alias breaks no script."""
    return typed if typed in option.secondary_opts else [name for name in option.opts if name.startswith("--")][-1]


def _is_plugins(word: str, has_value: bool) -> bool:
    """Whether a word after `kubectl lakebase psql NAME` is the plugin's. `-n` alone and `-nAt` are psql's --no-readline."""
    if word in ("-n", "--namespace", "--context", "--at", "--before"):
        return has_value
    return bool(re.fullmatch("--superuser|(--namespace|-n|--context|--at|--before)=.+|-n[a-z0-9-]+", word))
