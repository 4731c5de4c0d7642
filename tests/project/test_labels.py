"""Display labels for stored values."""

from typing import get_args

from requorum.base.messages import display_names
from requorum.operations.health.readiness import CheckName


def test_every_labeled_readiness_check_exists() -> None:
    assert set(display_names.READINESS_CHECKS) <= set(get_args(CheckName))


def test_stored_value_is_shown_by_its_label() -> None:
    assert display_names.label(display_names.RUN_STATES, "not begun") == "not started"


def test_values_without_a_label_are_unchanged() -> None:
    assert display_names.label(display_names.RUN_STATES, "finished") == "finished"
