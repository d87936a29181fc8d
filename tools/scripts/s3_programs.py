"""Install into `build/s3` an S3 server from conda-forge, and Hadoop's connector for S3 from Maven."""

import shutil
import subprocess
import sys
from pathlib import Path

import pyspark

PREFIX = Path("build/s3").resolve()
PROJECT = """<project><modelVersion>4.0.0</modelVersion>
<groupId>causalcast</groupId><artifactId>s3</artifactId><version>1</version>
<dependencies><dependency>
<groupId>org.apache.hadoop</groupId><artifactId>hadoop-aws</artifactId><version>{}</version>
</dependency></dependencies></project>
"""


def main() -> int:
    """Install what is missing. The connector has the version of the Hadoop within PySpark."""
    installer = next(filter(None, map(shutil.which, ("micromamba", "mamba", "conda"))), None)
    (hadoop,) = Path(pyspark.__file__).with_name("jars").glob("hadoop-client-api-*.jar")
    version = hadoop.stem.rpartition("-")[2]
    has_server = (PREFIX / "bin" / "weed").exists()
    has_connector = (PREFIX / "jars" / f"hadoop-aws-{version}.jar").exists()
    if not (has_server or installer) or not (has_connector or shutil.which("mvn")):
        print("Install micromamba and Maven. Then run this again.", file=sys.stderr)
        return 3
    if not has_server:
        line = [str(installer), "create", "--yes", "--quiet", "--prefix", str(PREFIX), "--override-channels"]
        subprocess.run([*line, "--channel", "conda-forge", "seaweedfs"], check=True)
    if not has_connector:
        shutil.rmtree(PREFIX / "jars", ignore_errors=True)
        (PREFIX / "pom.xml").write_text(PROJECT.format(version), encoding="utf-8")
        subprocess.run(
            ["mvn", "-q", "-B", "dependency:copy-dependencies", "-DoutputDirectory=jars"], cwd=PREFIX, check=True
        )
    return 0


if __name__ == "__main__":
    sys.exit(main())
