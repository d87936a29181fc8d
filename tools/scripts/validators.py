"""Install the programs that validate the files of `deploy/` into `build/validators`, from conda-forge."""

import shutil
import subprocess
import sys
from pathlib import Path

PREFIX = Path("build/validators").resolve()
PACKAGES = "etcd", "kubernetes-server", "kubernetes-client", "docker-compose"
PROGRAMS = "etcd", "kube-apiserver", "kubectl", "docker-compose"


def main() -> int:
    """Install them, unless each is there or on the PATH."""
    if all((PREFIX / "bin" / name).exists() or shutil.which(name) for name in PROGRAMS):
        return 0
    if installer := next(filter(None, map(shutil.which, ("micromamba", "mamba", "conda"))), None):
        line = [installer, "create", "--yes", "--quiet", "--prefix", str(PREFIX), "--override-channels"]
        return subprocess.run([*line, "--channel", "conda-forge", *PACKAGES], check=False).returncode
    print(f"Install micromamba, or put {', '.join(PROGRAMS)} on the PATH. Then run this again.", file=sys.stderr)
    return 3


if __name__ == "__main__":
    sys.exit(main())
