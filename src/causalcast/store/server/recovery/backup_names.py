"""This module decides which file has the backups of a site, in a directory that other sites may use too.

A backup names its site, and a running site keeps a shared lock on its newest backup. The configured name belongs to the
site that has that lock. Any other site takes a name of its own. The backup of a site that has ended has no lock, so a
successor gets the configured name, which is the one that backup jobs copy.
"""

import contextlib
import fcntl
import hashlib
import os
import time
from pathlib import Path
from urllib.parse import quote

from causalcast.store.rdb.writing import SITE_HEADER_BYTES, is_of_another_site
from causalcast.store.server.recovery.restore_record import is_restored_file
from causalcast.support.whole_files import rename


class BackupNames:
    """The names of one site's backups. The methods block, and those that read a file raise `OSError`."""

    def __init__(self, site: str, journal: Path) -> None:
        self.mark = hashlib.sha256(site.encode()).hexdigest()[:16].encode()
        """Tells this site's backups from those of others, without naming it in a file that may be passed on."""
        self._site = site
        self._journal = journal
        self._lock: int | None = None

    def path_for(self, configured: Path) -> Path:
        """Return `configured`, or a name of this site's own if a running site has that file.

        The own name stays in use once its file exists, so that a backup which is moved away does not swap the names.
        """
        own = configured.with_stem(f"{configured.stem}-{quote(self._site, safe='')}")
        return own if os.path.exists(own) or (self.is_anothers(configured) and _is_locked(configured)) else configured

    def is_anothers(self, path: Path) -> bool:
        """Return whether `path` has the backup of another site, from which this site was not restored."""
        with contextlib.suppress(FileNotFoundError), path.open("rb") as file:
            is_anothers = is_of_another_site(file.read(SITE_HEADER_BYTES), self.mark)
            return is_anothers and not is_restored_file(self._journal, path)
        return False

    def set_aside(self, path: Path) -> Path | None:
        """If `path` has another site's backup, give that a name which is never rotated out, and return the name.

        It may be the last copy of that site's keys.
        """
        if not self.is_anothers(path):
            return None
        made = time.strftime("%Y%m%dT%H%M%SZ", time.gmtime(path.stat().st_mtime))
        kept = path.with_stem(f"{path.stem}-predecessor-{made}-{path.stat().st_ino}")
        rename(path, kept)
        return kept

    def lock(self, path: Path) -> None:
        """Show other sites that the backup at `path` is that of a running site, if the file system has locks."""
        self.unlock()
        with contextlib.suppress(OSError):
            self._lock = os.open(path, os.O_RDONLY)
            fcntl.flock(self._lock, fcntl.LOCK_SH | fcntl.LOCK_NB)

    def unlock_if_deleted(self) -> None:
        """Close a backup that was deleted or moved to another disk, since an open file keeps its space."""
        with contextlib.suppress(OSError):
            if self._lock is not None and not os.fstat(self._lock).st_nlink:
                self.unlock()

    def unlock(self) -> None:
        """End the lock, if there is one."""
        lock = self._lock
        self._lock = None
        if lock is not None:
            os.close(lock)


def _is_locked(path: Path) -> bool:
    """Return whether a running site may have the lock of a backup. Without locks, that cannot be ruled out."""
    try:
        with path.open("rb") as file:
            fcntl.flock(file, fcntl.LOCK_EX | fcntl.LOCK_NB)
    except FileNotFoundError:
        return False
    except OSError:
        return True
    return False
