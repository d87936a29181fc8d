"""Logins and rights: who may connect to the MQTT broker, as which user, and which topics it may read and write.

| Module | Its job |
|---|---|
| `logins` | leads a client from CONNECT to its session, and disconnects it when its password is withdrawn |
| `access` | decides on one login |
| `passwords`, `acl` | the formats of Mosquitto's two files |
| `edited_file`, `file_changes` | when an edit of either file counts |
"""
