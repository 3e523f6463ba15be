/* Keeps a node's copy of the saved settings and users (saved_state.h), and puts it into effect.
 *
 * `kv` changes the sentinels' register, and then sends the new text to every member. A member that has missed it reads
 * the register when it starts, in each new epoch, and every few seconds. The copy is a file in the data directory, so
 * it applies from the start and while the sentinels are down. A single server has only its copy, which cannot
 * change while that server has replicas but no sentinels.
 *
 * Of the saved settings that are not live, `http` and a higher `durability` apply at once, and the others at the next
 * start. A node starts without a saved `http`, and opens it afterwards, so that a port in use cannot stop a store.
 *
 * A register in which nothing has been saved does not replace a copy. The primary of the first shard writes its copy
 * there instead, so a single server keeps its users when it grows into a replicated store.
 *
 * A node discards its copy if that names a cluster which the node is not in. This depends only on stored state, so it
 * also holds after a crash. It discards any copy when it joins a shard, or a cluster as a further shard.
 * `kv cluster dissolve` has the last node of a cluster remove the cluster from its copy, before that node leaves.
 */
#ifndef KV_KVCORED_SAVED_IO_H
#define KV_KVCORED_SAVED_IO_H

#include "kvcore/auth/auth.h"
#include "kvcore/auth/saved_users.h"
#include "kvcore/config/live_config.h"
#include "kvcore/kvcored/formation_io.h"
#include "kvcore/kvcored/saved_settings.h"
#include "replica/host/replication.h"

/* Replaces the node's HTTP server, and its setting `http`. Keeps both on failure. Takes the `user` of live_config. */
typedef int saved_io_set_http(void *user, const struct http_settings *http, struct errmsg *errmsg);

/* All fields are private. */
struct saved_io {
    struct live_config_extension extension; /* must be first */
    struct live_config *live;
    struct saved_settings settings;
    struct config accepted_base; /* settings.base before the reload that is in progress */
    struct saved_users users;
    struct buf text;
    struct replication *replication; /* NULL until saved_io_start */
    const struct formation_io *formation;
    struct auth *auth;
    saved_io_set_http *set_http;
    uv_timer_t timer;
    uint32_t member_count;    /* from which the default of min-in-sync was derived */
    unsigned joins;           /* the last value of replication->joins */
    uint64_t leaving_cluster; /* the cluster whose values the node keeps as its own, or 0 */
    bool has_warned_of_replicas, has_warned_of_down_after;
    /* Reading the register: */
    bool is_calling;
    int64_t due_ms;
    uint64_t call_epoch, call_cluster;
    char call_name[REGISTER_NAME_BYTES];
    unsigned unused_reads; /* of the register `call_name`, while nothing was saved there */
    unsigned failed_calls; /* selects the sentinel */
    /* Writing the file in the thread pool: */
    uv_work_t work;
    char dir[PATH_MAX]; /* a copy, because each change of a setting rewrites live->config */
    struct buf work_text;
    int work_rc, logged_rc;
    bool is_dirty, is_writing;
    bool must_rename, work_renames; /* the file is a discarded copy; the second stays set until the rename succeeds */
};

/* Reads the copy, and applies it to live->config, which no component uses yet. Logs an error instead of failing.
 * Borrows `live`. Close after the loop and all threads have ended. */
void saved_io_init(struct saved_io *io, struct live_config *live);
void saved_io_close(struct saved_io *io);

/* Applies the saved values to the valid settings that a reload has read. */
void saved_io_reload(struct saved_io *io, struct config *loaded);

/* Applies a saved `http`, and logs a failure. Call it once the node serves the `http` of its own configuration. */
void saved_io_open_http(struct saved_io *io, saved_io_set_http *set_http);

/* Returns false before the node has started, and while it has replicas but no sentinels. */
bool saved_io_can_save(const struct saved_io *io);

/* Start after formation_io_start. Stop before the server is freed; that accepts an `io` that has not started. */
void saved_io_start(struct saved_io *io, struct replication *replication, const struct formation_io *formation,
                    struct auth *auth);
void saved_io_stop(struct saved_io *io);

#endif
