cimport cython

from causalcast.store.commands.types.streams cimport ReadRequest, by_key, is_shared, parse_id, replies
from causalcast.store.data.database cimport Database
from causalcast.store.data.types.groups cimport ConsumerGroup, GroupPosition, delivery
from causalcast.store.data.types.group_positions cimport deliver, unread
from causalcast.store.data.types.chunks cimport ChunkedMap
from causalcast.store.data.types.stream_values cimport StreamValue
from causalcast.store.engine.client cimport Client
from causalcast.store.numbers cimport integer

@cython.locals(group=ConsumerGroup, stream=StreamValue)
cdef tuple _group(Client client, bytes key, bytes name, str where=*)
cdef _bounded(count, ConsumerGroup group, bytes consumer)
cdef _acknowledgement(Client client, bytes key)
cdef _serve(Client client, bytes key, ConsumerGroup group, bytes consumer, dict changes, bint is_active=*)
cdef tuple _source(Client client, ReadRequest request, at)
@cython.locals(stream=StreamValue, group=ConsumerGroup, position=GroupPosition, key=bytes, entries=list, ids=list, changes=dict)
cdef list _read(Client client, ReadRequest request, at)
