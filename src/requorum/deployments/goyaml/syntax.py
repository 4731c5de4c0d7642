"""Turn YAML and JSON text into parser events. YAML is parsed with libyaml, from which go-yaml's scanner was ported."""

import io
import itertools
import json
import re
from collections.abc import Iterator
from typing import Any

import yaml

from requorum.deployments import hostfile

_LOADER = getattr(yaml, "CBaseLoader", yaml.BaseLoader)
_JSON_TOKEN = re.compile(r'"(?:[^"\\]|\\.)*"|[{}\[\]]|[^\s,:{}\[\]"]+')
_GO_BUFFER = 512
_MAX_RESTARTS = 20


class _Chunks(io.BytesIO):
    """A byte stream that is read in chunks of the same size as go-yaml's input buffer.

    This makes libyaml stop reading where go-yaml does. Neither parser then sees invalid bytes that appear long after
    the end of the first document.
    """

    def read(self, _: int | None = -1, /) -> bytes:
        return super().read(_GO_BUFFER)


def json_events(text: str) -> Iterator[Any]:
    """Yield YAML parser events for JSON text. libyaml is not used, because it rejects JSON's surrogate pairs."""
    json.loads(text)
    for match in _JSON_TOKEN.finditer(text):
        lexeme = match[0]
        start, end = (yaml.Mark("", index, 0, 0, None, 0) for index in match.span())
        if lexeme in "{[":
            yield (yaml.MappingStartEvent if lexeme == "{" else yaml.SequenceStartEvent)(
                None, None, True, start, end, True
            )
        elif lexeme in "}]":
            yield yaml.CollectionEndEvent(start, end)
        else:
            yield yaml.ScalarEvent(None, None, (False, True), json.loads(lexeme), start, end, '"')


def yaml_events(text: str) -> Iterator[Any]:
    """Yield the parser events for ``text``. Raises YAMLError for invalid YAML.

    As in go-yaml, backslash-escaped slashes are invalid, and a value in a flow collection must be quoted if it contains
    ``?``.
    """
    flow = [False]
    for event in _libyaml_events(text):
        if isinstance(event, yaml.CollectionStartEvent):
            flow.append(bool(event.flow_style))
        elif isinstance(event, yaml.CollectionEndEvent):
            flow.pop()
        elif isinstance(event, yaml.ScalarEvent):
            _adjust_scalar(event, text, in_flow=flow[-1])
        yield event


def _adjust_scalar(event: Any, text: str, *, in_flow: bool) -> None:
    source = text[event.start_mark.index : event.end_mark.index]
    escapes = re.findall(r"\\(.)", source) if event.style == '"' else []
    if "/" in escapes:
        raise yaml.MarkedYAMLError(problem="unknown escape \\/", problem_mark=event.start_mark)
    if in_flow and not event.style and "?" in event.value:
        raise yaml.MarkedYAMLError(
            problem="inside brackets or braces, a value that contains '?' must be quoted", problem_mark=event.start_mark
        )
    if "'" in escapes:
        events = yaml.parse(_replace_apostrophes(source, "'"), Loader=_LOADER)
        event.value = next(parsed.value for parsed in events if isinstance(parsed, yaml.ScalarEvent))


def _libyaml_events(text: str) -> Iterator[Any]:
    """Yield libyaml's events for ``text``, but accept backslash-escaped apostrophes as go-yaml does."""
    yielded = 0
    for restarts in itertools.count():
        try:
            for event in itertools.islice(yaml.parse(_Chunks(hostfile.encode(text)), Loader=_LOADER), yielded, None):
                yielded += 1
                yield event
            return
        except yaml.scanner.ScannerError as err:
            string = _JSON_TOKEN.match(text, err.context_mark.index) if err.context_mark else None
            if not string or not string[0].startswith('"') or "\\'" not in string[0] or restarts == _MAX_RESTARTS:
                raise
            # libyaml rejects the escape, so parse again with a placeholder of the same length.
            text = text[: string.start()] + _replace_apostrophes(string[0], "__") + text[string.end() :]


def _replace_apostrophes(source: str, replacement: str) -> str:
    return re.sub(r"\\(.)", lambda match: replacement if match[1] == "'" else match[0], source)
