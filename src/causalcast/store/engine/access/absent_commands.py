"""These commands and categories of Redis 6 to 8 and Valkey 9 may stand in ACL rules, although the store lacks them.

Any other unknown name is refused, since a mistyped `-flushall` would otherwise leave FLUSHALL allowed.
"""

from typing import Final

_NAMES: Final = """
    arcount ardel ardelrange arget argetrange argrep arinfo arinsert arlastitems arlen armget armset arnext arop arring
    arscan arseek arset client|capa client|import-source clusterscan cluster|addslots cluster|addslotsrange
    cluster|bumpepoch cluster|cancelslotmigrations cluster|count-failure-reports cluster|countkeysinslot
    cluster|delslots cluster|delslotsrange cluster|failover cluster|flushslot cluster|flushslots cluster|forget
    cluster|getkeysinslot cluster|getslotmigrations cluster|help cluster|info cluster|keyslot cluster|links cluster|meet
    cluster|migrateslots cluster|migration cluster|myid cluster|myshardid cluster|nodes cluster|replicas
    cluster|replicate cluster|reset cluster|saveconfig cluster|set-config-epoch cluster|setslot cluster|shards
    cluster|slaves cluster|slot-stats cluster|slots cluster|syncslots commandlog commandlog|get commandlog|help
    commandlog|len commandlog|reset digest hotkeys hotkeys|get hotkeys|help hotkeys|reset hotkeys|start hotkeys|stop
    increx msetex pfdebug pfselftest restore-asking script|show stralgo trimslots vadd vcard vdim vemb vgetattr vinfo
    vismember vlinks vrandmember vrange vrem vsetattr vsim xackdel xcfgset xdelex xidmprecord xnack
    @array @bloom @cms @cuckoo @json @search @tdigest @timeseries @topk
"""
_ABSENT: Final = frozenset(_NAMES.split())


def exists_elsewhere(name: str) -> bool:
    """Whether `name` is one of these, or has the form of a module's command, such as `json.get`."""
    return name in _ABSENT or "." in name.partition("|")[0].strip(".")
