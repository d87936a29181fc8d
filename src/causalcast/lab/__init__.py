"""The laboratory: experiments as data, swept on Spark, their results beside what the cited works report.

`experiment` loads a file in the terms of `model`. `sweeps` makes runs of the experiment, measures them by `metrics`,
and keeps a summary; `steps` does these in order. `verdicts` compares the summary with the cited works, and `reports`
and `export` show the outcome. Spark, Arrow and Matplotlib are imported only by what needs them.
"""
