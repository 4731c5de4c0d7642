"""Confirm a recovery with a name from the fleet file. Unlike an etcd cluster's name, it may contain commas."""

from requorum.base.errors import Refused
from requorum.base.shell.shellwords import quote
from requorum.operations.operator import Operator


def require_named(operator: Operator, name: str, noun: str) -> None:
    """Raise Refused unless the operator can be asked, or has already given the name of the fleet or cluster."""
    hint = f"use `--yes --confirm {quote(name)}` to run unattended, or `--dry-run` for a preview"
    if not (operator.yes or operator.attended):
        raise Refused("cannot ask for confirmation because stdin is not a terminal", code="no-terminal", hint=hint)
    if operator.yes and operator.confirm != name:
        reason = f"{operator.confirm!r} is not this {noun}'s name" if operator.confirm else "--yes requires --confirm"
        raise Refused(f"not confirmed: {reason}", code="not-confirmed", changed="nothing was changed", hint=hint)


def confirm(operator: Operator, question: str, name: str) -> None:
    """Ask for the name, unless :func:`require_named` has accepted it. Raises Refused if the operator declines."""
    if not operator.yes:
        operator.gate(question, name)
