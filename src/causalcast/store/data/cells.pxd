from causalcast.store.data.hyperloglog cimport raised
