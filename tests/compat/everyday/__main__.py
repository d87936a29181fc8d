import json
import logging
import sys

import causalcast
from tests.compat.everyday import groups, nodes

logging.disable(logging.CRITICAL)
print(json.dumps(causalcast.__version__))
for name, run in (*groups.cases(), *nodes.cases()):
    if all(word in name for word in sys.argv[1:]):
        print(json.dumps([name, *run()]), flush=True)
