/* A workload of files that are unlinked while they are open. It replaces the calls of cluster_users.c.
 *
 * Three users are mounts. They run the code of kvfs for holds, in-use queries, reclaims and releases. Only the kernel
 * is a model: each program opens a file, reads it, removes and renames names, and closes the file again. The fourth
 * user is a key-value client that removes and renames the same names.
 *
 * A file may be deleted while the reply to its lookup is in flight. So the checks begin once a request that was sent
 * after the open has shown that the file still has a link, or once the mount has unlinked the file itself. From then
 * on, every read must succeed. checks_is_purged detects a hold that outlasts the close.
 */
#include "fsd/lifecycle.h"
#include "fsd/request/call.h"
#include "fsd/store_events.h"
#include "tests/sim/cluster/cluster_internal.h"

WRAPPED(lookup_counts_forget);

enum { PROGRAMS = 3, STEPS_MAX = 12 };

struct program {
    struct kv_call call; /* must be first */
    struct actor *user;
    enum kv_op op;          /* of the request in flight */
    unsigned generation;    /* from inuse_replies_begin_request */
    struct open_file *file; /* NULL if none is open */
    unsigned name;          /* the name by which it was opened */
    unsigned steps_left;    /* until the close */
    bool is_protected;      /* the file must stay readable */
    bool is_temporary;      /* it is from `tmpfile`, and has not been linked */
    bool is_done;
};

struct open_files_user {
    struct fs fs;
    struct fs_modules modules;
    struct store_events events;
    struct client_options callbacks; /* those of store_events.h */
    struct program programs[PROGRAMS];
};

static uint64_t id_of(const struct program *program) { return program->file ? program->file->inode->id : 0; }

/* --- injected bugs --- */

static void hold(struct fs *fs, uint64_t id)
{
    if (cluster.bug == CLUSTER_RELEASES_SECOND_HOLD && lookup_counts_is_unlinked(&fs->inodes, id))
        releases_add(&fs->releases, id);
    else
        fs_hold(fs, id);
}

unsigned __wrap_lookup_counts_forget(struct lookup_counts *inodes, uint64_t id, uint64_t lookups)
{
    unsigned holds = __real_lookup_counts_forget(inodes, id, lookups);
    return cluster.bug == CLUSTER_RELEASES_ONE_HOLD ? holds > 0 : holds;
}

/* --- the client's callbacks --- */

static const struct client_options *callbacks_of(const struct actor *user) { return &user->files->callbacks; }

static void on_restart(void *user)
{
    if (cluster.bug != CLUSTER_NO_INODE_RECLAIM)
        callbacks_of(user)->on_restart(callbacks_of(user)->user);
}

static void on_disconnect(void *user) { callbacks_of(user)->on_disconnect(callbacks_of(user)->user); }

static bool is_linking(const struct actor *user, uint64_t id)
{
    for (const struct program *program = user->files->programs; program < user->files->programs + PROGRAMS; program++)
        if (program->is_temporary && program->op == KV_OP_LINK && id_of(program) == id)
            return true;
    return false;
}

static void on_inuse_query(void *user, const struct kv_inuse_query *query)
{
    for (size_t i = 0; i < query->count; i++) {
        cluster_trace("user %u gets query %" PRIu64 " about %" PRIx64, ((struct actor *)user)->number, query->number,
                      query->ids[i]);
        if (is_linking(user, query->ids[i]) && races_is_unlinked_at_other_shard(query->ids[i]))
            races_count(RACE_QUERY_DURING_LINK);
    }
    callbacks_of(user)->on_unlinked(callbacks_of(user)->user, query);
}

static void on_late_reply(void *user, enum kv_op op, const struct kv_reply *reply)
{
    callbacks_of(user)->on_late_reply(callbacks_of(user)->user, op, reply);
}

/* The handler of store_events.h needs a kernel. */
static void on_lease(void *subject, bool held)
{
    struct actor *user = subject;
    if (held && user->client)
        releases_send(&user->files->fs.releases);
}

/* --- programs --- */

static void on_next_step(void *subject, uint64_t number, struct bytes bytes);

static struct kv_ref ref_of(unsigned name) { return kv_ref_name(cluster.dirs[0].id, bytes_of(sim_tops[name])); }

static bool may_return_inode(const struct program *program)
{
    return program->user->is_mount && kv_op_info(program->op)->reply == KV_REPLY_ATTR;
}

static void open_file(struct program *program, uint64_t id)
{
    struct fs *fs = &program->user->files->fs;
    CHECK(lookup_counts_add(&fs->inodes, id) == 0 && (program->file = open_files_add(&fs->open_files, id)));
    program->steps_left = 1 + sim_below(STEPS_MAX);
    program->is_protected = program->is_temporary = program->op == KV_OP_TMPFILE;
    if (program->is_temporary)
        fs_hold(fs, id);
}

static void close_file(struct program *program)
{
    struct fs *fs = &program->user->files->fs;
    uint64_t id = id_of(program);
    cluster_trace("user %u closes %" PRIx64, program->user->number, id);
    open_files_remove(&fs->open_files, program->file);
    program->file = NULL;
    fs_forget(fs, id, 1);
}

static void check_read(struct program *program, const struct kv_reply *reply)
{
    if (reply->error && program->is_protected)
        cluster_violation("user %u has lost its open file %" PRIx64 ": %s", program->user->number, id_of(program),
                          reply->text);
    if (reply->error)
        return;
    program->is_protected |= reply->attr.nlink > 0;
    cluster.result.counts.unlinked_reads += program->is_protected && !reply->attr.nlink;
}

/* Passes the reply to the mount, as fsd/ops/ops_name.c does. */
static void apply_reply(struct program *program, const struct kv_reply *reply)
{
    struct fs *fs = &program->user->files->fs;
    if (program->op == KV_OP_STAT && program->file) {
        check_read(program, reply);
    } else if (reply->error) {
        return;
    } else if (!program->file) {
        open_file(program, reply->attr.id);
    } else if (program->op == KV_OP_LINK) {
        program->is_temporary = false;
        lookup_counts_on_link(&fs->inodes, reply->attr.id);
    } else if (reply->uint) {
        program->is_protected |= reply->uint == id_of(program);
        hold(fs, reply->uint);
    }
}

static void on_reply(struct kv_call *call, const struct kv_reply *reply)
{
    struct program *program = (struct program *)call;
    struct actor *user = program->user;
    if (!user->client)
        return;
    if (user->is_mount)
        apply_reply(program, reply);
    cluster_trace("user %u, with %" PRIx64 " open: %s returns %s", user->number, id_of(program),
                  kv_op_info(program->op)->name, reply->error ? reply->text : "ok");
    if (may_return_inode(program))
        inuse_replies_end_request(&user->files->fs.inuse, program->generation);
    cluster.result.counts.calls++;
    sim_later(1 + sim_below(sim_below(8) ? 10 : 400), on_next_step, program);
}

static struct kv_request choose_removal(const struct program *program)
{
    return (struct kv_request){.op = sim_below(3) ? KV_OP_UNLINK : KV_OP_RENAME,
                               .options = program->user->is_mount ? KV_OPT_HOLD : 0,
                               .inode = ref_of(program->name),
                               .target = ref_of(sim_below(TOP_PATHS))};
}

static struct kv_request choose_request(struct program *program)
{
    if (!program->file)
        program->name = sim_below(TOP_PATHS);
    if (!program->user->is_mount)
        return choose_removal(program);
    if (!program->file && sim_below(8) == 0)
        return (struct kv_request){.op = KV_OP_TMPFILE, .inode = kv_ref_id(cluster.dirs[0].id)};
    if (!program->file)
        return (struct kv_request){.op = sim_below(2) ? KV_OP_CREATE : KV_OP_STAT, .inode = ref_of(program->name)};
    if (--program->steps_left == 0 || sim_below(4))
        return (struct kv_request){.op = KV_OP_STAT, .inode = kv_ref_id(id_of(program))};
    if (program->is_temporary)
        return (struct kv_request){
            .op = KV_OP_LINK, .inode = kv_ref_id(id_of(program)), .target = ref_of(program->name)};
    return choose_removal(program);
}

static void end_program(struct program *program)
{
    struct actor *user = program->user;
    program->is_done = true;
    user->is_busy = false;
    for (unsigned i = 0; i < PROGRAMS; i++)
        user->is_busy |= user->files->programs[i].user && !user->files->programs[i].is_done;
}

static void on_next_step(void *subject, uint64_t number, struct bytes bytes)
{
    struct program *program = subject;
    struct actor *user = program->user;
    struct fs *fs = &user->files->fs;
    (void)number, (void)bytes;
    if (program->file && !program->steps_left)
        close_file(program);
    if (user->is_mount)
        releases_send_soon(&fs->releases);
    if (!program->file && !cluster.is_working) {
        end_program(program);
        return;
    }
    const struct kv_request request = choose_request(program);
    program->op = request.op;
    program->call = (struct kv_call){.on_reply = on_reply};
    if (may_return_inode(program))
        program->generation = inuse_replies_begin_request(&fs->inuse);
    const struct kv_reply *reply = backend_submit(client_backend(user->client), &request, &program->call);
    if (reply)
        on_reply(&program->call, reply);
}

/* --- users --- */

void open_files_user_init(struct actor *user, struct client_options *options)
{
    struct open_files_user *files = user->files = sim_alloc(sizeof *files);
    if (!user->is_mount)
        return;
    fs_reset(&files->fs, &files->modules);
    store_events_init_server(&files->events, &files->fs, &user->loop, &files->callbacks);
    options->on_restart = on_restart;
    options->on_disconnect = on_disconnect;
    options->on_unlinked = on_inuse_query;
    options->on_late_reply = on_late_reply;
    options->on_lease = on_lease;
}

static void attach_mount(struct actor *user)
{
    struct fs *fs = &user->files->fs;
    user->files->events.client = user->client;
    fs->backend = client_backend(user->client);
    inuse_replies_init(&fs->inuse, &fs->inodes);
    CHECK(releases_init(&fs->releases, &user->loop, fs->backend) == 0);
    static struct lookup_counts no_inodes; /* with which no release is postponed */
    fs->releases.inodes = cluster.bug == CLUSTER_RELEASES_SECOND_HOLD ? &no_inodes : &fs->inodes;
    store_events_attach(&user->files->events);
}

void open_files_user_start(struct actor *user)
{
    if (user->is_mount)
        attach_mount(user);
    user->is_busy = true;
    for (unsigned i = 0; i < (user->is_mount ? PROGRAMS : 1); i++) {
        user->files->programs[i].user = user;
        sim_later(1, on_next_step, &user->files->programs[i]);
    }
}

void open_files_user_close(struct actor *user)
{
    struct fs *fs = &user->files->fs;
    if (!user->is_mount)
        return;
    fs->client = NULL;
    fs->releases.in_flight = false; /* the client is about to cancel the batch */
    releases_close(&fs->releases);
    inuse_replies_reset(&fs->inuse);
    open_files_close(&fs->open_files);
    lookup_counts_close(&fs->inodes);
}
