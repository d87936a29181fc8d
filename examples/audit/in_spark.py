"""Audit a DataFrame in your own Spark session, and go on with the findings as a DataFrame."""

import os
import sys

from pyspark.sql import SparkSession

from causalcast.audit import audit_in_session

os.environ.setdefault("PYSPARK_PYTHON", sys.executable)  # the executors need causalcast
spark = SparkSession.builder.getOrCreate()
events = spark.createDataFrame(
    [
        ("paris", 1, "broadcast", "paris", 1),
        ("paris", 2, "deliver", "london", 1),
        ("london", 1, "deliver", "paris", 1),
        ("london", 2, "broadcast", "london", 1),
        ("tokyo", 1, "deliver", "london", 1),  # the answer before its question
        ("tokyo", 2, "deliver", "paris", 1),
    ],
    "process string, seq long, event string, origin string, counter long",
)

audit = audit_in_session(spark, events, processes=3)  # or paths, in place of the DataFrame

print(audit.result.verdict, audit.result.counts)
audit.findings.where("root").select("kind", "process", "message", "cause").show()
