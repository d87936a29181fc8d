from causalcast.store.data.groups cimport cell_type_of, index, is_of_group, lease_of
from causalcast.store.data.runs cimport Runs
from causalcast.store.primitives cimport number
