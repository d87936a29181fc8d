"""Coverage-guided fuzzing of what a member reads from the network, and of the reader of RDB (see `__main__`)."""

from typing import Final

TARGETS: Final = {"fixed": "tcb", "moving": "tcb-dynamic", "topics": "vcube-ps", "overlay": "cptcast"}
"""What can be fuzzed, and by which stack. Here, where nothing of causalcast is imported: that must be instrumented."""
FOLLOWER: Final = "follower"
"""The target that is a replica, and hears a follower."""
MQTT: Final = "mqtt"
"""The target that is a broker, and hears a client."""
RDB: Final = "rdb"
"""The target that is no member."""
