/* The options of a cache's bucket, from the command line to a server's kvcored.conf. */
#include "kvcore/cli/setup/setup_internal.h"

#include "kvcore/bucket/s3/s3_address.h"
#include "kvcore/config/config_text.h"
#include "kvcore/text/size.h"

#include <fcntl.h>
#include <fnmatch.h>
#include <unistd.h>

/* Patterns for FNM_EXTMATCH. */
#define HIDDEN_PATHS "/@(home|root|run/user|tmp|var/tmp|dev|proc|sys|var/lib/private)?(/*)"
#define S3_NAME      "+([a-zA-Z0-9._-])"

const struct bucket_option setup_bucket_options[BUCKET_OPTIONS] = {
    [OPTION_BUCKET] = {"bucket", "bucket", NULL},
    [OPTION_MAX_SIZE] = {"max-size", "max_size", NULL},
    [OPTION_S3_ENDPOINT] = {"s3-endpoint", "s3_endpoint", NULL},
    [OPTION_S3_REGION] = {"s3-region", "s3_region", NULL},
    [OPTION_S3_ADDRESSING] = {"s3-addressing", "s3_addressing", NULL},
    [OPTION_S3_CREDENTIALS] = {"s3-credentials", "s3_credentials", SETUP_CONFIG_DIR "/s3-credentials"},
    [OPTION_S3_CA] = {"s3-ca-file", "s3_ca", SETUP_CONFIG_DIR "/s3-ca.pem"},
};

/* --- validation --- */

/* The path appears unquoted in a unit and in its shell command. */
int setup_check_bucket_path(struct setup *setup, const char *path, bool is_shared)
{
    if (fnmatch("+(/+([a-zA-Z0-9._+-]))", path, FNM_EXTMATCH) != 0 ||
        fnmatch("*/@(.|..)?(/*)", path, FNM_EXTMATCH) == 0)
        return errmsg_set(&setup->errmsg, -EINVAL,
                          "the bucket '%s' must be an absolute path such as /srv/kvfs, with only letters, digits and "
                          ". _ + - in its names",
                          path);
    if (fnmatch(HIDDEN_PATHS, path, FNM_EXTMATCH) == 0)
        return errmsg_set(&setup->errmsg, -EINVAL,
                          "the service's sandbox hides %s; use a bucket such as /srv/kvfs or " SETUP_DATA_DIR "/bucket",
                          path);
    if (strcmp(path, SETUP_DATA_DIR) == 0)
        return errmsg_set(&setup->errmsg, -EINVAL, "%s is the data directory; use %s/bucket", path, path);
    if (is_shared && fnmatch(SETUP_DATA_DIR "/*", path, 0) == 0)
        return errmsg_set(&setup->errmsg, -EINVAL,
                          "several servers cannot share the bucket %s, which is in the data directory; use S3 or a "
                          "network mount. See BUCKETS in kv-setup(1)",
                          path);
    return 0;
}

/* The values appear in kvcored.conf without escapes. The messages omit them, because a URL may have a password. */
static int check_s3(struct setup *setup, const char *const *values)
{
    static const struct {
        const char *pattern, *example;
    } forms[BUCKET_OPTIONS] = {
        [OPTION_BUCKET] = {"s3://" S3_NAME "*(/" S3_NAME ")", "s3://BUCKET/PREFIX, with letters, digits and . _ -"},
        [OPTION_S3_ENDPOINT] = {"http?(s)://+([][a-zA-Z0-9._:-])?(/)", "https://HOST[:PORT]"},
        [OPTION_S3_REGION] = {S3_NAME, "eu-west-1"},
        [OPTION_S3_ADDRESSING] = {"@(auto|path|host)", "auto, path or host"}};

    for (int i = 0; i < BUCKET_OPTIONS; i++)
        if (values[i] && forms[i].pattern && fnmatch(forms[i].pattern, values[i], FNM_EXTMATCH) != 0)
            return errmsg_set(&setup->errmsg, -EINVAL, "--%s is invalid; use the form %s", setup_bucket_options[i].name,
                              forms[i].example);

    if (values[OPTION_S3_ENDPOINT] && s3_check_endpoint(values[OPTION_S3_ENDPOINT], &setup->errmsg) < 0)
        return -EINVAL;
    if (!values[OPTION_S3_CREDENTIALS])
        return errmsg_set(&setup->errmsg, -EINVAL, "a bucket in S3 needs a key: add --s3-credentials FILE");
    return 0;
}

int setup_check_bucket(struct setup *setup, const struct bundle *bundle)
{
    struct errmsg *errmsg = &setup->errmsg;
    const char *bucket = bundle->bucket.of[OPTION_BUCKET], *max_size = bundle->bucket.of[OPTION_MAX_SIZE];
    uint64_t memory_bytes, max_bytes;
    for (int i = OPTION_S3_ENDPOINT; i < BUCKET_OPTIONS; i++)
        if (bundle->bucket.of[i] && !setup_is_s3(bucket))
            return errmsg_set(errmsg, -EINVAL, "--%s needs --bucket s3://BUCKET/PREFIX", setup_bucket_options[i].name);
    if (!bucket && !max_size)
        return 0;

    if (!bucket)
        return errmsg_set(errmsg, -EINVAL, "--max-size needs --bucket; without a bucket, --cache is the whole size");
    if (!max_size)
        return errmsg_set(errmsg, -EINVAL, "--bucket needs a limit for the whole cache, such as --max-size 200gb");
    if (!bundle->cache)
        return errmsg_set(errmsg, -EINVAL,
                          "only a cache can have a bucket: add --cache with the size of its memory, such as 16gb");
    if (bundle->shards)
        return errmsg_set(errmsg, -EINVAL,
                          "a cache with a bucket can have only one shard, so no file was changed; to enlarge it, "
                          "raise max-size");

    if (setup_check_cache(setup, max_size) < 0 || !size_parse(max_size, &max_bytes))
        return -EINVAL;
    if (size_parse(bundle->cache, &memory_bytes) && max_bytes <= memory_bytes)
        return errmsg_set(errmsg, -EINVAL, "--max-size %s includes the memory, so it must exceed --cache %s", max_size,
                          bundle->cache);

    if (setup_is_s3(bucket) && !bundle->bucket.of[OPTION_S3_ENDPOINT])
        return errmsg_set(errmsg, -EINVAL, "S3 needs --s3-endpoint, such as https://s3.us-east-1.amazonaws.com");
    if (setup_is_s3(bucket))
        return check_s3(setup, bundle->bucket.of);
    return setup_check_bucket_path(setup, bucket, strchr(bundle->servers, ','));
}

/* --- the setup directory --- */

/* Returns what is wrong with the text of an option's file, or NULL. */
static const char *find_flaw(struct setup *setup, enum bucket_option_id id, const char *text)
{
    if (json_array_append_new(setup->strings, json_string(text)) < 0)
        return "is not UTF-8 text";
    if (id == OPTION_S3_CA)
        return strstr(text, "-----BEGIN CERTIFICATE") ? NULL : "has no certificate in PEM format";
    if (!strstr(text, "aws_access_key_id") || !strstr(text, "aws_secret_access_key"))
        return "needs the lines `aws_access_key_id = ID` and `aws_secret_access_key = SECRET`";

    while (*text) {
        const char *line = setup_next_line(setup, &text);
        line += strspn(line, " \t");
        if (line[0] == '[' && !strstr(line, "[default]"))
            return "has a profile other than [default], which every server would receive; copy one key to a new file";
    }
    return NULL;
}

int setup_read_bucket_files(struct setup *setup)
{
    for (int i = 0; i < BUCKET_OPTIONS; i++) {
        const char *path = setup->bucket.of[i];
        if (!path || !setup_bucket_options[i].file)
            continue;

        /* Unlike setup_read_text, this accepts a pipe from a password manager. */
        int fd = open(path, O_RDONLY | O_CLOEXEC);
        if (fd < 0)
            return setup_fail_errno(setup, "read", path);
        int rc = setup_read(setup, fd, path, &setup->bucket.of[i]);
        close(fd);
        if (rc < 0)
            return rc;

        const char *flaw = find_flaw(setup, i, setup->bucket.of[i]);
        if (flaw)
            return errmsg_set(&setup->errmsg, -EINVAL, "%s %s", path, flaw);
    }
    return 0;
}

static const char *format_setting(struct setup *setup, const struct bucket_option *option, const char *value)
{
    return setup_format(setup, "%s = \"%s\"", option->name, value);
}

void setup_allow_replacing_bucket(struct setup *setup, const struct bucket_values *old)
{
    for (int i = 0; i < BUCKET_OPTIONS; i++) {
        const struct bucket_option *option = &setup_bucket_options[i];
        const char *value = setup->bundle.bucket.of[i];
        if (!old->of[i] || (value && strcmp(value, old->of[i]) == 0))
            continue;

        if (option->file)
            setup_allow_replacing(setup, old->of[i]);
        if (!option->file || !value)
            setup_allow_replacing(setup, format_setting(setup, option, option->file ? option->file : old->of[i]));
    }
}

/* --- a server --- */

/* `value` is NULL if the bundle lacks the option. */
static void update_setting(struct setup *setup, struct setup_file *config, const struct bucket_option *option,
                           const char *value)
{
    const char *installed = setup_find_setting(setup, config->text, option->name);
    if (strcmp(installed, value ? value : "") == 0)
        return;

    bool is_ours = !*installed || setup_may_replace(setup, format_setting(setup, option, installed));
    if (is_ours && value)
        config->text = setup_take(setup, config_text_set(config->text, option->name, value));
    else if (is_ours)
        config->text = setup_take(setup, config_text_remove(config->text, option->name, installed));
    else if (value)
        setup_report(setup, "%s keeps your setting instead of %s.", config->path, format_setting(setup, option, value));
}

/* Only a cache can have a bucket, and all members need the same limit. */
static void make_cache(struct setup *setup, struct setup_file *config)
{
    bool evicts = fnmatch("allkeys-l[rf]u", setup_find_setting(setup, config->text, "maxmemory-policy"), 0) == 0;
    bool needs_limit = !evicts || !*setup_find_setting(setup, config->text, "maxmemory");
    if (needs_limit && !strstr(config->text, SETUP_PENDING_LIMIT))
        config->text = setup_append_line(setup, config->text, SETUP_PENDING_LIMIT);
    if (!evicts)
        config->text = setup_take(setup, config_text_set(config->text, "maxmemory-policy", "allkeys-lru"));
}

/* The first upload waits for every member. Until then, a lower limit would evict the files that exceed it. */
static void set_pending_limit(struct setup *setup, struct setup_file *config)
{
    const char *line = strstr(config->text, SETUP_PENDING_LIMIT);
    if (!line)
        return;
    if (!setup->is_bucket_ready) {
        setup_report(setup, "maxmemory stays until every server can use the bucket. `kv setup apply` then sets it, as "
                            "does `kv setup server --bucket-ready`.");
        return;
    }

    const char *rest =
        setup_format(setup, "%.*s%s", (int)(line - config->text), config->text, line + strlen(SETUP_PENDING_LIMIT));
    config->text = setup_take(setup, config_text_set(rest, "maxmemory", setup->bundle.cache));
}

/* An operator may edit the key, like a setting. `apply --s3-credentials` lets the bundle replace such a key. */
static int plan_file(struct setup *setup, const struct setup_file *config, enum bucket_option_id id)
{
    const struct bucket_option *option = &setup_bucket_options[id];
    const char *text = setup->bundle.bucket.of[id], *installed = setup_read_text(setup, option->file);
    if (!installed)
        return -EINVAL;

    bool is_in_use = *installed && strcmp(setup_find_setting(setup, config->text, option->name), option->file) == 0;
    bool is_edited = is_in_use && strcmp(installed, text) != 0 && !setup_may_replace(setup, installed);
    if (id != OPTION_S3_CREDENTIALS || !is_edited)
        return setup_plan_credential(setup, option->file, 0600, text) ? 0 : -EINVAL;

    setup_report(setup, "%s keeps your key. To replace it, run `kv setup apply --s3-credentials FILE`.", option->file);
    return 0;
}

int setup_plan_bucket_options(struct setup *setup, struct setup_file *config)
{
    const char *const *values = setup->bundle.bucket.of;
    const char *bucket = values[OPTION_BUCKET], *installed = setup_find_setting(setup, config->text, "bucket");
    if (!bucket)
        return 0;
    if (!*installed)
        make_cache(setup, config);
    set_pending_limit(setup, config);

    /* A new URL needs only a reload, which the node rejects if that would abandon objects. A restart has no such
     * check, so the operator must move a directory. */
    bool is_moved = *installed && strcmp(installed, bucket) != 0;
    if (is_moved && !(setup_is_s3(installed) && setup_is_s3(bucket))) {
        setup_report(setup, "%s keeps your setting instead of bucket = \"%s\".", config->path, bucket);
        return 0;
    }

    for (int i = 0; i < BUCKET_OPTIONS; i++) {
        const struct bucket_option *option = &setup_bucket_options[i];
        bool has_file = option->file && values[i];
        if (has_file && plan_file(setup, config, i) < 0)
            return -EINVAL;
        update_setting(setup, config, option, has_file ? option->file : values[i]);
    }
    return 0;
}
