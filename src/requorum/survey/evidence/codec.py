"""Load saved surveys and plans, including those written by other versions of requorum."""

from pathlib import Path
from typing import TypeVar

from requorum.base.errors import UsageError
from requorum.base.serialization import decoding
from requorum.base.user_input import input_files

T = TypeVar("T")


def decode(raw: bytes, kind: type[T]) -> T:
    """Decode JSON as an instance of the dataclass ``kind``. Raises UsageError if the JSON does not match."""
    try:
        value: T = decoding.build(decoding.from_json(raw, object), kind, upgrade=True)
    except decoding.ERRORS as err:
        raise UsageError(f"not a valid {kind.__name__.lower()}: {err}") from err
    return value


def load(path: Path, kind: type[T], *, wrapper: str = "") -> T:
    """Load a JSON file as an instance of the dataclass ``kind``. Raises UsageError if the file is invalid.

    The file may also be a report that contains the value under the key ``wrapper``.
    """
    with input_files.parsing(path):
        text = input_files.decode(input_files.read(path))
        try:
            data = decoding.from_json(text, object)
            input_files.check_depth(data)
            if wrapper and isinstance(data, dict):
                data = data.get(wrapper, data)
            value: T = decoding.build(data, kind, upgrade=True)
        except (RecursionError, input_files.OverLimit) as err:
            raise input_files.OverLimit(input_files.TOO_DEEP) from err
        except decoding.ERRORS as err:
            raise UsageError(f"{path}: not a valid {kind.__name__.lower()}: {err}") from err
    return value
