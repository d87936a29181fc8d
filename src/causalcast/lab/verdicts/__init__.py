"""Results beside what the cited works report, value by value and claim by claim."""
