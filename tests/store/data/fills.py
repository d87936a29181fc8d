"""Commands that fill a value of each type."""

FILLS = {
    "hash": "hset K a 1 b 2 c 3 d 4 e 5",
    "set": "sadd K a b c d e",
    "zset": "zadd K 1 a 2 b 3 c 4 d 5 e",
    "list": "rpush K a b c d e",
    "stream": "xadd K * a 1",
}
