"""Prints SQL that a user will paste. `readable` is only for names in sentences: it would change the meaning of a statement."""

import re

_TOKEN = re.compile(r"""(?P<escapes>\bE)?(?P<text>'(?:[^']|'')*')|(?P<name>"(?:[^"]|"")*")|\s+""")


def pasteable(statement: str) -> str:
    """Returns the same statement on one line, without characters that a terminal would act on or that copying would lose.

    statement: as PostgreSQL prints it with standard_conforming_strings on, so without comments and dollar quotes.
    """
    return _TOKEN.sub(_escaped, statement).strip()


def _escaped(token: re.Match[str]) -> str:
    if name := token["name"]:
        return name if name.isprintable() else "U&" + _with_codes(name.replace("\\", "\\\\"), "\\+{:06X}")
    if not (text := token["text"]):
        return " "
    if not token["escapes"]:
        if text.isprintable() and "\\" not in text:
            return text
        # The form E'…' means the same whatever standard_conforming_strings is in the user's session.
        text = text.replace("\\", "\\\\")
    return "E" + _with_codes(text, "\\U{:08X}")


def _with_codes(text: str, form: str) -> str:
    return "".join(each if each.isprintable() else form.format(ord(each)) for each in text)
