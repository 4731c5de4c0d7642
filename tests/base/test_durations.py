"""Timeouts and ages take the same units."""

import click
import pytest

from requorum.cli import options


def parsed(*words):
    @click.command()
    @options.duration("--wait", None, "")
    @options.age("--age", "")
    def command(wait, age):
        return age if wait is None else wait

    return command.main([*words], standalone_mode=False)


@pytest.mark.parametrize("option", ["--wait", "--age"])
def test_every_unit_is_parsed_and_invalid_durations_are_rejected(option):
    expected = {"0s": 0, "90s": 90, "1.5m": 90, "2h": 7200, "1d": 86400, "1w": 604800}
    assert {text: parsed(option, text) for text in expected} == expected
    for text in ("", "s", "5x", "-1d", "nans", "infs"):
        with pytest.raises(click.BadParameter):
            parsed(option, text)


def test_only_a_timeout_may_lack_the_unit_and_only_an_age_may_be_long():
    assert (parsed("--wait", "30"), parsed("--age", "52w")) == (30, 52 * 604800)
    for words in (("--age", "30"), ("--wait", "52w")):
        with pytest.raises(click.BadParameter):
            parsed(*words)
