from causalcast.store.data.database cimport Database
from causalcast.store.data.groups cimport Group, delivery
from causalcast.store.engine.client cimport Client
from causalcast.store.numbers cimport integer
