"""This module tells when a child's memory is about to end the whole site.

A child asks Linux to end it first when memory runs out. But Kubernetes sets `memory.oom.group` on a container's control
group, by which Linux ends all its processes together. There the site must end its child before the limit is reached.
Source: the kernel's "Control Group v2".
"""

import contextlib
from pathlib import Path
from typing import Final

OWN_GROUP: Final = Path("/proc/self/cgroup")
GROUPS: Final = Path("/sys/fs/cgroup")
MAX_USED_SHARE: Final = 0.9
"""The rest of the limit is for what the site and its child allocate between two looks."""


def is_about_to_end_all() -> bool:
    """Return whether this process's control group ends as a whole, and is near its limit of memory."""
    with contextlib.suppress(OSError, ValueError, KeyError):  # no such group, or no limit
        paths = dict(line.rsplit(":", 1) for line in OWN_GROUP.read_text().splitlines())
        folder = GROUPS / paths["0:"].lstrip("/")
        if int((folder / "memory.oom.group").read_text()):
            limit = int((folder / "memory.max").read_text())
            sizes = dict(line.split() for line in (folder / "memory.stat").read_text().splitlines())
            reclaimable = int(sizes["active_file"]) + int(sizes["inactive_file"]) + int(sizes["slab_reclaimable"])
            return int((folder / "memory.current").read_text()) - reclaimable > MAX_USED_SHARE * limit
    return False
