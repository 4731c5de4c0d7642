"""Detect whether an inventory is in requorum's native format or in one of Ansible's."""

import re
from pathlib import Path

from requorum import input_files
from requorum.errors import UsageError
from requorum.input_files import Malformed
from requorum.inventory import native_yaml
from requorum.inventory.ansible import files
from requorum.inventory.yaml_tree import ListNode, MapNode, Node, ScalarNode

_NATIVE_LINE = re.compile(
    r"""^(?:\{\s*)?["']?(?:schema|hosts|cluster)["']?[ \t]*:(?!\d)|^[ \t]*["']?schema["']?[ \t]*:[ \t"']*requorum""",
    re.MULTILINE,
)
_GROUP_KEYS = {"hosts", "children", "vars"}


def parse_if_native(path: Path) -> Node | None:
    """Return the YAML tree of a file that looks like a ``requorum.yaml``, even an invalid one.

    Return None for an Ansible inventory. Raises UsageError if the file is empty or cannot be read or parsed.
    """
    if path.is_dir() or files.is_dynamic_inventory(path):
        return None
    raw = input_files.read(path)
    text = raw.decode(input_files.encoding_of(raw), "replace").removeprefix("\ufeff")
    if not text.strip():
        raise UsageError(f"{path}: the file is empty", hint="specify another inventory with `-i FILE`")
    likely = _NATIVE_LINE.search(text)
    if not likely and not ("schema" in text and "requorum" in text):
        return None
    with input_files.parsing(path):
        try:
            tree = native_yaml.parse(input_files.decode(raw))
        except Malformed:
            if likely:
                raise
            return None
    return tree if _is_native(_entries(tree)) else None


def _is_native(root: dict[str, Node]) -> bool:
    """Return whether the top-level entries are those of a ``requorum.yaml``.

    The values are checked too, because ``schema``, ``cluster`` and ``hosts`` are also valid Ansible group names.
    """
    schema = root.get("schema")
    if isinstance(schema, ListNode) or (isinstance(schema, ScalarNode) and schema.text.startswith("requorum")):
        return True
    if "plugin" in root or any(_entries(body).keys() & _GROUP_KEYS for body in root.values()):
        return False
    return bool(root.keys() & {"schema", "cluster", "hosts"})


def _entries(node: Node | None) -> dict[str, Node]:
    pairs = node.pairs if isinstance(node, MapNode) else []
    return {key.text: value for key, value in pairs if isinstance(key, ScalarNode)}
