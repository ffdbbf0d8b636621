"""Builds the command lines that messages, JSON and the web page show. Pure; no other module may write one.

A line is whole: pasted into a shell, it acts on the lakebase or the branch that the message is about.
"""

import re
from dataclasses import dataclass, replace
from shlex import quote
from typing import Self

LOCAL = "lakebase"
PLUGIN = "kubectl lakebase"

_OF_THE_HOST = ("up", "down", "ui", "extension", "branch")
"""These verbs never name a branch as their target. All others keep it: a refusal is better than a change of its parent."""
_PLACEHOLDER = re.compile(r"`\{([a-z][^{}`]*)\}`")
_EXTENSION_ADD = re.compile(rf"`{LOCAL} (extension add [\w .-]+)`")
_WITH_VALUE = re.compile(r"(--[a-z-]+=)(.*)", re.DOTALL)


@dataclass(frozen=True)
class Commands:
    """The command lines for one lakebase or branch: `command("revert", 768, "--apply")`."""

    program: str = LOCAL
    lakebase: str = ""
    """Its name, on Kubernetes only."""
    branch: str = ""
    directory: str = ""
    """On one machine only; an absolute path."""
    is_default_directory: bool = False
    """Whether the reader's shell finds `directory` without `--dir`."""
    namespace: str = ""
    context: str = ""
    """The kubeconfig's context; empty if there is no other, or if it is unknown, as in the operator."""

    def __call__(self, verb: str, *arguments: str | int) -> str:
        """Returns a line for a shell.

        verb: fixed words, such as `migrate finish --yes`. arguments: one word each, which is quoted here. Write a user's text
        as `--table=TEXT`, since it may begin with a dash.
        """
        name, dash, options = verb.partition(" -")
        branch = "" if name.split()[0] in _OF_THE_HOST else self.branch
        if self.program == PLUGIN:
            # The name stands before the options: `restore --undo demo` would take it for a kept state.
            words = [name, quote(branch or self.lakebase), f"{dash}{options}".strip(), *map(quote, self._scope())]
        else:
            directory = "" if self.is_default_directory else self.directory
            words = [verb, branch and f"--branch {quote(branch)}", directory and f"--dir {quote(directory)}"]
        return " ".join(filter(None, [self.program, *words, *map(_quoted, arguments)]))

    def fill(self, template: str) -> str:
        """Completes the commands of a fixed text, which are written as in: see `{migrate status}`."""
        return _PLACEHOLDER.sub(lambda found: f"`{self(found[1])}`", template)

    def with_context(self, text: str) -> str:
        """Adds the context to the commands in a text of the operator, which cannot know it."""
        if not self.context:
            return text
        lacking = rf"`kubectl [^`]*? -n {re.escape(self.namespace)}(?=[ `])(?! --context)"
        return re.sub(lacking, lambda found: f"{found[0]} --context {quote(self.context)}", text)

    def with_directory(self, text: str) -> str:
        """Adds the target to the advice of `how_to_install`, which cannot know it. The plugin has no such command."""
        return _EXTENSION_ADD.sub(lambda found: f"`{self(found[1])}`", text) if self.directory else text

    @property
    def anywhere(self) -> Self:
        """The same for a reader whose working directory is unknown, such as a program that reads JSON."""
        return replace(self, is_default_directory=False)

    def of_branch(self, name: str) -> Self:
        """Returns the commands for a branch of the same lakebase; with an empty name, for the lakebase."""
        return replace(self, branch=name)

    def kubectl(self, *arguments: str) -> str:
        """Returns a line for `kubectl` itself, in the same namespace and context."""
        return " ".join(["kubectl", *map(_quoted, [*arguments, *self._scope()])])

    def _scope(self) -> list[str]:
        options = {"-n": self.namespace, "--context": self.context}
        return [word for option, value in options.items() if value for word in (option, value)]


def _quoted(argument: str | int) -> str:
    found = _WITH_VALUE.fullmatch(text := str(argument))
    return found[1] + quote(found[2]) if found else quote(text)
