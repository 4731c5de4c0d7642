"""``python -m tests.property.wording WORDING CLUSTER...`` prints what requorum decides, as JSON."""

import importlib.util
import json
import sys
from pathlib import Path

from tests.property.wording import rewrite

wording, *clusters = sys.argv[1:]
if wording != "original":
    rewrite.install(Path(importlib.util.find_spec("requorum").origin).parent, rewrite.WORDINGS[wording])

from tests.property.wording import observe  # noqa: E402 - it imports requorum

json.dump(observe.all_decisions([Path(cluster) for cluster in clusters], reworded=wording != "original"), sys.stdout)
