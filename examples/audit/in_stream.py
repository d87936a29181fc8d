"""Watch a streaming DataFrame: `python in_stream.py FOLDER STATE`. Any source of Spark will do, such as Kafka."""

import os
import sys

from pyspark.sql import SparkSession

from causalcast.audit import watch

os.environ.setdefault("PYSPARK_PYTHON", sys.executable)  # the executors need causalcast
spark = SparkSession.builder.getOrCreate()
lines = spark.readStream.text(sys.argv[1])

result = watch(lines, state=sys.argv[2], until_quiet=5, on_finding=lambda finding: print(finding.detail))

print(result.verdict, result.counts)
