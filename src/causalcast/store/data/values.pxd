from causalcast.store.data.runs cimport Runs
from causalcast.store.primitives cimport number
