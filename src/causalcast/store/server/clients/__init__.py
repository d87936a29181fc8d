"""The sockets of a site's clients: listening, TLS, requests in and replies out."""
