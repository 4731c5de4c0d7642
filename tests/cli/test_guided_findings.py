"""The guide prints each finding once, but never takes one danger for another."""

from requorum.cli.render import guided
from requorum.cli.terminal import console, shown
from requorum.verdict.model import Finding

from .test_verdict_screen import capture


def ahead(directory, revision=50):
    text = f"{directory} is at revision {revision}"
    return Finding(code="leftover-ahead", level="danger", subject="m1", text=text)


def printed(*findings):
    return str(capture(lambda: guided.print_dangers(console.console(), findings)))


def test_two_dangers_of_one_kind_on_one_member_are_both_printed():
    with shown.remembering():
        screen = printed(ahead("/bak1"), ahead("/bak2"))
    assert ("/bak1" in screen, "/bak2" in screen) == (True, True)


def test_a_later_screen_has_only_the_danger_that_is_new():
    with shown.remembering():
        printed(ahead("/bak1"))
        assert "/bak1" not in printed(ahead("/bak1", revision=60))
        screen = printed(ahead("/bak1"), ahead("/bak2"), ahead("/old"))
    assert ("/bak2" in screen, "/old" in screen) == (True, True)


def test_a_danger_that_replaces_one_with_a_similar_name_is_printed():
    with shown.remembering():
        printed(ahead("/bak1"))
        assert "/bak2" in printed(ahead("/bak2"))
