from causalcast.store.data cimport hyperloglog
from causalcast.store.data.database cimport Database
from causalcast.store.engine.client cimport Client
