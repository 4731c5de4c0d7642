"""A WAL can record the addition of a learner that etcd rejected because of the learner limit."""

import json

from requorum.etcd.messages import ADD_LEARNER_NODE, ADD_NODE, ConfChange
from requorum.survey.readers.conf_changes import Configuration


def apply(configuration, kind, number, host, **more):
    context = {"id": number, "peerURLs": [f"http://{host}:2380"], **more}
    return configuration.apply(ConfChange(kind, number, json.dumps(context).encode()), validate=True)


def test_learner_added_after_a_possibly_rejected_one_keeps_its_url():
    configuration = Configuration()
    assert apply(configuration, ADD_NODE, 1, "a")
    assert apply(configuration, ADD_LEARNER_NODE, 2, "b")
    assert apply(configuration, ADD_LEARNER_NODE, 3, "c")  # probably refused: 2 is still a learner
    assert apply(configuration, ADD_NODE, 2, "b", isPromote=True)
    assert apply(configuration, ADD_LEARNER_NODE, 4, "d")

    assert not apply(configuration, ADD_NODE, 5, "d")
    assert (configuration.voters, configuration.learners) == ({1, 2}, {3, 4})
