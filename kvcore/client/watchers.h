/* What a client knows about the other clients that watch for closes. */
#ifndef KV_CLIENT_WATCHERS_H
#define KV_CLIENT_WATCHERS_H

struct client;

/* Returns false if every shard is connected, and had no such watcher when the client connected. */
bool client_may_have_watchers(const struct client *client);

#endif
