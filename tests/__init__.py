import os
import sys

# Libraries are installed without bytecode, and each of hundreds of child processes would compile them again.
os.environ.pop("PYTHONDONTWRITEBYTECODE", None)
sys.dont_write_bytecode = False
