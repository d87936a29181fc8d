"""DataFrames of Spark as sources, for code that must also load where PySpark is not installed."""


def is_frame(sources: object) -> bool:
    """Whether the sources are a DataFrame of Spark."""
    return type(sources).__module__.startswith("pyspark.sql.")
