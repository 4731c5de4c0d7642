"""Display labels for stored values."""

from typing import get_args

import pytest

from requorum import labels
from requorum.procedures.model import MemberRole, StepKind
from requorum.proof.readiness import CheckName


def test_every_step_kind_and_role_has_a_label() -> None:
    assert set(labels.STEP_KINDS) == set(get_args(StepKind))
    assert set(labels.MEMBER_ROLES) == set(get_args(MemberRole))


def test_every_labeled_readiness_check_exists() -> None:
    assert set(labels.READINESS_CHECKS) <= set(get_args(CheckName))


@pytest.mark.parametrize("kind", get_args(StepKind))
def test_step_ids_use_the_label_of_their_kind(kind: str) -> None:
    step_id = f"07-{kind.replace(' ', '-')}"
    assert labels.step_label(step_id) == labels.STEP_KINDS[kind]
    assert labels.step_label(f"{step_id}/node-1") == f"{labels.STEP_KINDS[kind]} (node-1)"


def test_values_without_a_label_are_unchanged() -> None:
    assert labels.label(labels.RUN_STATES, "finished") == "finished"
    assert labels.step_label("hook/re-start") == "hook/re-start"
