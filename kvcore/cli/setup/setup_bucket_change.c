/* Tests new options for S3 on a running node, and restores the previous ones if they fail.
 *
 * A node that rejects a reload keeps its settings only until its next start, which would accept the same file. And a
 * node uses a new key at once, so a wrong one makes its cold files unreadable.
 */
#include "kvcore/cli/setup/setup_internal.h"

#include "kvcore/config/config_text.h"
#include "kvcore/os/clock.h"

#include <unistd.h>

#define CONFIG_FILE SETUP_CONFIG_DIR "/kvcored.conf"

static const char *copy_field(struct setup *setup, const struct kv_reply *reply, const char *name)
{
    struct bytes text = kv_reply_text(reply, name);
    return text.len ? setup_format(setup, "%.*s", (int)text.len, text.data) : "";
}

int setup_back_up_bucket(struct setup *setup, int port, struct bucket_backup *ret_backup)
{
    struct bucket_backup backup = {.node = setup_format(setup, "kvs://127.0.0.1:%d", port)};
    const struct kv_reply *reply;
    *ret_backup = (struct bucket_backup){0};
    if (setup->no_start || !setup_is_s3(setup->bundle.bucket.of[OPTION_BUCKET]))
        return 0;
    if (access(SETUP_IDENTITY_FILE, F_OK) < 0 ||
        setup_call(setup, backup.node, &(struct kv_request){.op = KV_OP_INFO}, false, &reply) < 0)
        return 0; /* the node is not running */

    /* Cold files are also readable while the bucket is full, and during the check that each reload starts. An empty
     * node that waits for its shard stays in the state "checking", so it cannot test anything. */
    const char *state = copy_field(setup, reply, "bucket.state");
    backup.has_objects = kv_reply_number(reply, "bucket.objects") > 0;
    backup.was_working = backup.has_objects ? strcmp(state, "failing") != 0 : setup_is_bucket_working(state);

    if (!(backup.config = setup_read_text(setup, CONFIG_FILE)))
        return -EINVAL;
    for (int i = 0; i < BUCKET_OPTIONS; i++)
        if (setup_bucket_options[i].file &&
            !(backup.files.of[i] = setup_read_text(setup, setup_bucket_options[i].file)))
            return -EINVAL;
    *ret_backup = backup;
    return 0;
}

static bool has_changed(struct setup *setup, const struct bucket_backup *backup, enum bucket_option_id id)
{
    const struct bucket_option *option = &setup_bucket_options[id];
    const char *config = setup_read_text(setup, CONFIG_FILE), *old = backup->files.of[id];
    const char *text = old ? setup_read_text(setup, option->file) : NULL;
    if (!config || (old && (!text || strcmp(text, old) != 0)))
        return true;
    return strcmp(setup_find_setting(setup, config, option->name),
                  setup_find_setting(setup, backup->config, option->name)) != 0;
}

/* Returns the options that have changed, as one bit for each bucket_option_id. */
static unsigned find_changes(struct setup *setup, const struct bucket_backup *backup)
{
    unsigned changes = 0;
    for (int i = 0; backup->node && i < BUCKET_OPTIONS; i++)
        if (has_changed(setup, backup, i))
            changes |= 1U << i;
    return changes;
}

/* Unlike the service's signal, this request returns only when the node has the settings, and fails if it rejects them.
 * It also starts a check of the bucket. */
static int reload_node(struct setup *setup, const char *node)
{
    const struct kv_reply *reply;
    return setup_call(setup, node, &(struct kv_request){.op = KV_OP_CONFIG, .name = bytes_of("reload")}, false, &reply);
}

static int await_check(struct setup *setup, const char *node)
{
    for (int64_t start_ms = clock_now_ms(); clock_now_ms() - start_ms < BUCKET_CHECKING_MS; uv_sleep(BUCKET_POLL_MS)) {
        const struct kv_reply *reply;
        if (setup_call(setup, node, &(struct kv_request){.op = KV_OP_INFO}, false, &reply) < 0)
            return -EIO;

        const char *error = copy_field(setup, reply, "bucket.error");
        if (setup_is_bucket_working(copy_field(setup, reply, "bucket.state")))
            return 0;
        if (*error)
            return errmsg_set(&setup->errmsg, -EIO, "%s", error);
    }
    return errmsg_set(&setup->errmsg, -ETIMEDOUT, "the check of the bucket has not ended");
}

int setup_verify_bucket(struct setup *setup, const struct bucket_backup *backup)
{
    unsigned changes = find_changes(setup, backup);
    if (!changes)
        return 0;
    if (reload_node(setup, backup->node) < 0)
        return -EIO;

    /* A size does not affect the access to the bucket, and a lower one is the remedy for a full bucket. */
    if (changes == 1U << OPTION_MAX_SIZE)
        return 0;

    /* A replica's check of an empty location fails until the primary has written `owner` there. If the store has
     * objects, the new location must already have them, and their `owner`. */
    bool has_moved = changes & (1U << OPTION_BUCKET | 1U << OPTION_S3_ENDPOINT);
    bool may_be_empty = has_moved && !backup->has_objects;
    return backup->was_working && !may_be_empty ? await_check(setup, backup->node) : 0;
}

static void restore_setting(struct setup *setup, struct setup_file *config, const char *old_config, const char *name)
{
    const char *old = setup_find_setting(setup, old_config, name),
               *value = setup_find_setting(setup, config->text, name);
    if (strcmp(old, value) != 0)
        config->text = setup_take(setup, *old ? config_text_set(config->text, name, old)
                                              : config_text_remove(config->text, name, value));
}

/* The other settings stay, because they may belong to a rotation whose files have changed too. */
static int restore_files(struct setup *setup, const struct bucket_backup *backup)
{
    setup->file_count = 0;
    struct setup_file *config = setup_plan(setup, CONFIG_FILE, 0644);
    if (!config || !config->text)
        return config ? setup_fail_errno(setup, "read", CONFIG_FILE) : -EINVAL;
    restore_setting(setup, config, backup->config, "maxmemory-policy");

    for (int i = 0; i < BUCKET_OPTIONS; i++) {
        restore_setting(setup, config, backup->config, setup_bucket_options[i].name);
        if (!backup->files.of[i] || !*backup->files.of[i])
            continue;

        struct setup_file *file = setup_plan(setup, setup_bucket_options[i].file, 0600);
        if (!file)
            return -EINVAL;
        file->text = backup->files.of[i];
    }
    return setup_commit(setup);
}

int setup_restore_bucket(struct setup *setup, const struct bucket_backup *backup)
{
    const struct errmsg cause = setup->errmsg;
    if (!find_changes(setup, backup))
        return errmsg_set(&setup->errmsg, -EIO, "%s", cause.text);

    /* Only the service's reload gives the node its copy of the key. */
    if (restore_files(setup, backup) < 0 || SETUP_RUN(setup, "systemctl", "reload", "kvcored") < 0 ||
        reload_node(setup, backup->node) < 0) {
        const struct errmsg failure = setup->errmsg;
        return errmsg_set(&setup->errmsg, -EIO, "%s. The bucket's previous options may not be in effect: %s",
                          cause.text, failure.text);
    }
    return errmsg_set(&setup->errmsg, -EIO,
                      "%s. This server has its previous key and options for the bucket again. Correct them with `kv "
                      "setup init`, or only the key with `kv setup apply --s3-credentials FILE`",
                      cause.text);
}
