"""Parses the text of a manifest into models. Each problem is reported with the path of its field and what to write."""

import unicodedata
from collections.abc import Sequence
from difflib import get_close_matches
from typing import cast, get_args

import yaml
from pydantic import BaseModel, ValidationError
from pydantic.alias_generators import to_camel
from pydantic_core import ErrorDetails

from lakebase_operator.api.branch import Branch
from lakebase_operator.api.cluster import LakebaseCluster
from lakebase_operator.api.database import NAME_PATTERN, Database
from lakebase_operator.api.manifest_yaml import ManifestLoader
from lakebase_operator.api.model import ACCEPTED
from lakebase_operator.naming import API_GROUP

PROBLEMS_SHOWN_MAX = 20
"""Without a limit, a file that is no manifest at all would fill screens with problems."""
_LIKENESS_MIN = 0.8


class ManifestError(ValueError):
    """The user's manifest is invalid; the message has one line per problem."""

    def __init__(self, problems: Sequence[str]) -> None:
        """Also keeps the problems as a list, for callers that show them one by one."""
        super().__init__("\n".join(problems))
        self.problems = tuple(problems)


def read_cluster(text: str | bytes, *, storage_url: str | None = None) -> LakebaseCluster:
    """Reads the one LakebaseCluster of a YAML file, which may have any encoding that YAML knows.

    storage_url: the object storage of a manifest that names none; without it `objectStorage` is required.

    Raises: ManifestError, the user's fault.
    """
    documents = _documents(text)
    if len(documents) != 1:
        raise ManifestError([f"{len(documents)} documents: write exactly one LakebaseCluster"])
    if storage_url is not None:
        _add_missing_storage(documents[0], storage_url)
    return parse_cluster(documents[0])


def parse_cluster(document: object, *, is_checked: bool = False, is_accepted: bool = False) -> LakebaseCluster:
    """Reads a LakebaseCluster from parsed YAML or JSON.

    is_checked: an API server has validated the fields, so an unknown field belongs to a later version and is ignored.

    is_accepted: the manifest is in force already, so the checks that an earlier release may not have made are skipped (see
    `ACCEPTED`).

    Raises: ManifestError, the user's fault.
    """
    if not isinstance(document, dict):
        raise ManifestError(["a manifest is a mapping that begins with apiVersion, kind, metadata and spec"])
    fields = cast("dict[object, object]", document)
    group = str(fields.get("apiVersion", API_GROUP)).partition("/")[0]
    if fields.get("kind") == "Branch" or (fields.get("kind") not in (None, "LakebaseCluster") and group != API_GROUP):
        # Validation would report each field of the other kind as a problem of its own.
        raise ManifestError([f"this is a {fields['kind']}: name a file that has a LakebaseCluster"])
    try:
        extra, context = "ignore" if is_checked else None, ACCEPTED if is_accepted else None
        return LakebaseCluster.model_validate(document, extra=extra, context=context)
    except ValidationError as error:
        raise ManifestError(_problems(error, LakebaseCluster)) from error


def read_manifests(text: str | bytes, *, storage_url: str | None = None) -> tuple[LakebaseCluster | None, list[Branch]]:
    """Reads a YAML file with a LakebaseCluster, with Branches, or with both. Databases are left to `read_databases`.

    storage_url: as in `read_cluster`.

    Raises: ManifestError, the user's fault.
    """
    documents = _documents(text)
    others = [document for document in documents if not _is_branch(document) and not _is_database(document)]
    if len(others) > 1 or not documents:
        raise ManifestError([f"{len(others)} documents: write exactly one LakebaseCluster, or Branches, or both"])
    if others and storage_url is not None:
        _add_missing_storage(others[0], storage_url)
    cluster, branches = parse_cluster(others[0]) if others else None, dict[str, Branch]()
    for number, document in enumerate(documents, 1):
        if not _is_branch(document):
            continue
        where = f"document {number}: " if len(documents) > 1 else ""
        try:
            branch = parse_branch(document)
        except ManifestError as error:
            raise ManifestError([where + problem for problem in error.problems]) from error
        if branches.setdefault(branch.metadata.name, branch) is not branch:
            raise ManifestError([f"{where}metadata.name: {branch.metadata.name!r} appears twice: keep one"])
    return cluster, list(branches.values())


def parse_branch(document: object, *, is_checked: bool = False, is_accepted: bool = False) -> Branch:
    """Reads a Branch from parsed YAML or JSON. The options are those of `parse_cluster`.

    Raises: ManifestError, the user's fault.
    """
    if not isinstance(document, dict):
        raise ManifestError(["a manifest is a mapping that begins with apiVersion, kind, metadata and spec"])
    fields = cast("dict[object, object]", document)
    if fields.get("kind") is not None and not _is_branch(fields):
        raise ManifestError([f"this is a {fields['kind']}: name a file that has a Branch"])
    try:
        extra, context = "ignore" if is_checked else None, ACCEPTED if is_accepted else None
        branch = Branch.model_validate(fields, extra=extra, context=context)
    except ValidationError as error:
        raise ManifestError(_problems(error, Branch)) from error
    name, spec = branch.metadata.name, branch.spec
    if name == spec.cluster:
        raise ManifestError([f"metadata.name: {name!r} is the name of the lakebase: choose another name"])
    if spec.parent in (name, spec.cluster):
        raise ManifestError([f"spec.parent: {spec.parent!r}: name another Branch, or leave it out for the lakebase"])
    return branch


def read_databases(text: str | bytes) -> list[Database]:
    """Reads the Databases of a YAML file, and skips its other documents. Raises: ManifestError, the user's fault."""
    databases: dict[str, Database] = {}
    for number, document in enumerate(_documents(text), 1):
        if not _is_database(document):
            continue
        try:
            database = parse_database(document)
        except ManifestError as error:
            raise ManifestError([f"document {number}: {problem}" for problem in error.problems]) from error
        if databases.setdefault(database.metadata.name, database) is not database:
            raise ManifestError(
                [f"document {number}: metadata.name: {database.metadata.name!r} appears twice: keep one"]
            )
    return list(databases.values())


def parse_database(document: object, *, is_checked: bool = False) -> Database:
    """Reads a Database from parsed YAML or JSON. is_checked: as in `parse_cluster`. Raises: ManifestError, the user's fault."""
    try:
        return Database.model_validate(document, extra="ignore" if is_checked else None)
    except ValidationError as error:
        raise ManifestError(_problems(error, Database)) from error


def _is_database(document: object) -> bool:
    return isinstance(document, dict) and cast("dict[object, object]", document).get("kind") == "Database"


def _documents(text: str | bytes) -> list[object]:
    try:
        return [document for document in yaml.load_all(text, ManifestLoader) if document is not None]
    except (yaml.YAMLError, ValueError) as error:
        # PyYAML also raises ValueError, for example when it reads `0x_` as a number.
        raise ManifestError([f"this is no YAML: {_yaml_problem(error)}"]) from error


def _is_branch(document: object) -> bool:
    """Whether a document is meant as a Branch. With a misspelt kind, its fields would otherwise all be reported as unknown."""
    kind = cast("dict[object, object]", document).get("kind") if isinstance(document, dict) else None
    return unicodedata.normalize("NFKC", str(kind)).lower().startswith("branch")


def _add_missing_storage(document: object, url: str) -> None:
    """Sets `spec.objectStorage` to `url` if it is missing. Leaves a document of another shape for validation to report."""
    spec = cast("dict[object, object]", document).get("spec") if isinstance(document, dict) else None
    if isinstance(spec, dict):
        cast("dict[object, object]", spec).setdefault("objectStorage", {"url": url})


def _yaml_problem(error: Exception) -> str:
    """Returns a YAML error and its position in one line; PyYAML's own message has up to eight."""
    if not isinstance(error, yaml.MarkedYAMLError) or error.problem_mark is None:
        return " ".join(str(error).split())
    mark, begin = error.problem_mark, error.context_mark
    text = f"line {mark.line + 1}, column {mark.column + 1}: {error.problem}"
    if r"'\t'" in text:
        return f"{text}: indent with spaces, not with tabs"
    # An unclosed quotation or bracket is noticed far behind its beginning, so name the beginning, too.
    return text if begin is None or begin.line == mark.line else f"{text}, {error.context} of line {begin.line + 1}"


def _problems(error: ValidationError, model: type[BaseModel]) -> list[str]:
    lines = [f"{_path(it['loc'])}: {_what_to_write(it, model)}" for it in error.errors(include_url=False)]
    if len(lines) > PROBLEMS_SHOWN_MAX:
        lines = [*lines[:PROBLEMS_SHOWN_MAX], f"and {len(lines) - PROBLEMS_SHOWN_MAX} more"]
    return lines


def _path(location: tuple[int | str, ...]) -> str:
    path = ""
    for part in location:
        path += f"[{part}]" if isinstance(part, int) else f".{part}" if path else part
    return path or "the manifest"


def _meant(model: type[BaseModel], location: tuple[int | str, ...]) -> str:
    """Returns the field whose name is nearest to the unknown one at this location; empty if none is near."""
    kinds: list[object] = [model]
    names: dict[str, str] = {}
    for part in (str(it) for it in location if not isinstance(it, int)):
        # Unwraps optional fields, lists and annotations.
        for kind in kinds:
            kinds += get_args(kind)
        models = (it for it in kinds if isinstance(it, type) and not get_args(it) and issubclass(it, BaseModel))
        fields = {
            str(field.validation_alias or to_camel(name)): field
            for it in models
            for name, field in it.model_fields.items()
        }
        names, kinds = {name.lower(): name for name in fields}, [fields[part].annotation] if part in fields else []
    return next((names[it] for it in get_close_matches(str(location[-1]).lower(), names, 1, _LIKENESS_MIN)), "")


def _what_to_write(problem: ErrorDetails, model: type[BaseModel]) -> str:
    context = problem.get("ctx", {})
    match problem["type"]:
        case "extra_forbidden" if meant := _meant(model, problem["loc"]):
            return f"there is no such field: did you mean {meant}?"
        case "extra_forbidden":
            return "there is no such field: remove it, or look for a spelling mistake"
        case "missing":
            return "this field is required"
        case "value_error":
            return str(context.get("error", problem["msg"]))
        case "literal_error" | "enum":
            return f"{problem['input']!r}: write {context.get('expected', 'one of the known values')}"
        case "greater_than_equal":
            return f"{problem['input']!r} is too small: write at least {context.get('ge')}"
        case "less_than_equal":
            return f"{problem['input']!r} is too large: write at most {context.get('le')}"
        case "string_type" if isinstance(problem["input"], bool | int | float):
            return f"{problem['input']!r} is no text: write it in quotes"
        case "string_pattern_mismatch" if context.get("pattern") == NAME_PATTERN:
            return f"{problem['input']!r}: write lower-case letters and digits, and after the first also - _ or ."
        case "tuple_type" if isinstance(problem["input"], str):
            return f"{problem['input']!r}: write a list, as in [{problem['input']!r}]"
        case _ if problem["input"] is None:
            return "it has no value: write one, or leave the field out"
        case "model_type":
            return f"{problem['input']!r}: write its fields, as in {{name: value}}; the reference lists them"
        case _:
            message = problem["msg"]
            return f"{problem['input']!r}: {message[:1].lower()}{message[1:]}"
