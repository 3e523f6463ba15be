/* Generates random effects of every kind. Most target existing inodes, and some are invalid. */
#include "tests/support/tree_model.h"

#include "kvcore/base/check.h"

enum { DIR_PATH_BYTES_MAX = 600, BYTES_MAX = 262144 };

static const char *const plain_names[] = {"a",      "b",   "c",        "dd",    "{tag}1",
                                          "{tag}2", "...", "\xc3\xa9", "a b\n", "zz-top"};

/* Lengths at which the storage layout of a value changes. */
static const uint64_t boundaries[] = {254,   255,   256,    4095,   4096,   4097,  65535,
                                      65536, 65537, 131071, 131072, 131073, 200000};

enum {
    PLAIN_NAMES = sizeof plain_names / sizeof plain_names[0],
    BOUNDARIES = sizeof boundaries / sizeof boundaries[0]
};

/* Some names have the maximum length, so that renames greatly resize the inodes that embed their name. */
static struct bytes random_new_name(struct rng *rng, char *out)
{
    uint64_t i = rng_below(rng, PLAIN_NAMES + 3);
    if (i < PLAIN_NAMES) {
        size_t len = strlen(plain_names[i]);
        return bytes_make(memcpy(out, plain_names[i], len), len);
    }
    size_t len = i == PLAIN_NAMES ? NAME_BYTES_MAX : 20 + 40 * (i - PLAIN_NAMES);
    memset(out, 'l', len);
    out[len - 1] = (char)('0' + rng_below(rng, 3));
    return bytes_make(out, len);
}

/* Picks an existing path, and returns its parent directory and last component. */
static void random_present_name(const struct model *model, struct rng *rng, char *out, uint64_t *ret_dir,
                                struct bytes *ret_name)
{
    const struct model_name *present = &model->names[rng_below(rng, model->name_count)];
    const char *path = present->detached ? "" : present->path;
    const char *slash = strrchr(path, '/');
    const char *name = slash ? slash + 1 : path;
    size_t dir_len = slash ? (size_t)(slash - path) : 0, len = strlen(name);
    if (len == 0) { /* the root has no name */
        *ret_dir = ROOT_ID;
        *ret_name = random_new_name(rng, out);
        return;
    }
    for (size_t i = 0; i < model->name_count; i++)
        if (strlen(model->names[i].path) == dir_len && memcmp(model->names[i].path, path, dir_len) == 0)
            *ret_dir = model->names[i].id;
    *ret_name = bytes_make(memcpy(out, name, len), len);
}

static uint64_t random_id(const struct model *model, struct rng *rng)
{
    if (rng_below(rng, 20) == 0)
        return rng_below(rng, 2) ? 0 : rng_next(rng);
    return model->inodes[rng_below(rng, model->inode_count)].id;
}

/* Returns a held inode if there is one. This exercises names in removed directories and keeps holds from
 * accumulating. */
static uint64_t random_held(const struct model *model, struct rng *rng)
{
    size_t from = rng_below(rng, model->inode_count);
    for (size_t i = 0; i < model->inode_count; i++) {
        const struct model_inode *inode = &model->inodes[(from + i) % model->inode_count];
        if (inode->holds)
            return inode->id;
    }
    return random_id(model, rng);
}

/* Usually returns a directory. Avoids deep ones, so that keys do not grow without bound. */
static uint64_t random_dir(const struct model *model, struct rng *rng)
{
    if (rng_below(rng, 20) == 0)
        return rng_below(rng, 2) ? random_id(model, rng) : random_held(model, rng);
    for (int i = 0; i < 20; i++) {
        const struct model_name *name = &model->names[rng_below(rng, model->name_count)];
        for (size_t k = 0; k < model->inode_count; k++)
            if (model->inodes[k].id == name->id && S_ISDIR(model->inodes[k].mode) &&
                strlen(name->path) < DIR_PATH_BYTES_MAX)
                return name->id;
    }
    return ROOT_ID;
}

/* Picks a directory and a name: a generated name with probability new_eighths/8, otherwise an existing one. */
static void random_location(const struct model *model, struct rng *rng, unsigned new_eighths, char *out,
                            uint64_t *ret_dir, struct bytes *ret_name)
{
    if (rng_below(rng, 8) >= new_eighths) {
        random_present_name(model, rng, out, ret_dir, ret_name);
        return;
    }
    *ret_dir = random_dir(model, rng);
    *ret_name = random_new_name(rng, out);
}

static uint64_t random_length(struct rng *rng, const struct model_params *params)
{
    if (rng_below(rng, params->long_value_period) == 0)
        return boundaries[rng_below(rng, BOUNDARIES)];
    return rng_below(rng, 10) ? rng_below(rng, rng_below(rng, 4) ? 300 : 1100) : 0;
}

static struct bytes random_bytes(struct rng *rng, uint64_t len)
{
    static char noise[2 * BYTES_MAX];
    CHECK(len <= BYTES_MAX);
    if (!noise[0])
        for (size_t i = 0; i < sizeof noise; i++)
            noise[i] = (char)(1 + rng_below(rng, 255));
    return bytes_make(noise + rng_below(rng, BYTES_MAX), len);
}

static void random_creation(const struct tree *tree, struct rng *rng, const struct model_params *params,
                            struct effect *effect)
{
    static const uint32_t types[] = {S_IFREG, S_IFREG, S_IFREG, S_IFREG,  S_IFDIR, S_IFDIR,
                                     S_IFDIR, S_IFLNK, S_IFIFO, S_IFSOCK, S_IFCHR, S_IFBLK};
    effect->mode = types[rng_below(rng, sizeof types / sizeof types[0])] | (uint32_t)rng_below(rng, 010000);
    uint64_t len = random_length(rng, params);
    if (S_ISLNK(effect->mode))
        len = len == 0 ? 1 : len > SYMLINK_BYTES_MAX ? SYMLINK_BYTES_MAX : len;
    effect->value = random_bytes(rng, len);
    effect->rdev = rng_next(rng);
    const struct inode *dir = tree_find(tree, effect->dir);
    effect->id = dir && inode_is_dir(dir) ? tree_next_id(tree, dir, effect->name) : rng_next(rng);
}

/* Occasionally returns an offset at which `len` bytes exceed the size limit. Other offsets are small enough for the
 * model's flat array. */
static uint64_t random_offset(struct rng *rng, const struct model_params *params, uint64_t len)
{
    if (rng_below(rng, 50) == 0)
        return VALUE_BYTES_MAX - len + 1 + rng_below(rng, 2) * (UINT64_MAX - VALUE_BYTES_MAX - 1);
    return random_length(rng, params);
}

/* The source is often the target itself, the range is usually within the source, and both offsets often have the same
 * chunk alignment. */
static void random_copy(const struct model *model, struct rng *rng, const struct model_params *params,
                        struct effect *effect)
{
    effect->source = rng_below(rng, 3) ? random_id(model, rng) : effect->id;
    effect->source_offset = random_length(rng, params);
    effect->length = random_length(rng, params);
    for (size_t i = 0; i < model->inode_count; i++) {
        uint64_t size = model->inodes[i].value.len;
        if (model->inodes[i].id != effect->source || rng_below(rng, 10) == 0)
            continue;
        effect->source_offset = size ? effect->source_offset % size : 0;
        if (effect->length > size - effect->source_offset)
            effect->length = size - effect->source_offset;
    }
    effect->offset = random_offset(rng, params, effect->length);
    if (rng_below(rng, 2) && effect->offset < BYTES_MAX)
        effect->offset = rng_below(rng, 4) * CHUNK_BYTES + effect->source_offset % CHUNK_BYTES;
}

static void random_change(const struct model *model, struct rng *rng, const struct model_params *params,
                          struct effect *effect)
{
    effect->value = random_bytes(rng, random_length(rng, params));
    switch (effect->kind) {
    case EFFECT_WRITE:
        effect->offset = random_offset(rng, params, effect->value.len);
        break;
    case EFFECT_TRUNCATE:
        effect->offset = random_offset(rng, params, 0);
        break;
    case EFFECT_PUNCH:
        effect->length = random_length(rng, params);
        effect->offset = random_offset(rng, params, effect->length);
        break;
    case EFFECT_COPY:
        random_copy(model, rng, params, effect);
        break;
    case EFFECT_SET_XATTR:
    case EFFECT_REMOVE_XATTR:
        effect->name = model_xattr_name((unsigned)rng_below(rng, MODEL_XATTRS));
        if (effect->value.len > XATTR_VALUE_BYTES_MAX)
            effect->value.len = XATTR_VALUE_BYTES_MAX;
        break;
    case EFFECT_EXPIRE:
        effect->expires_ns = rng_below(rng, 3) ? (int64_t)rng_below(rng, 1000) : INT64_MAX;
        break;
    default:
        break;
    }
}

static enum effect_kind random_kind(const struct model *model, struct rng *rng, const struct model_params *params)
{
    static const enum effect_kind kinds[] = {
        EFFECT_CREATE, EFFECT_CREATE,    EFFECT_CREATE,       EFFECT_LINK,   EFFECT_UNLINK,       EFFECT_RMDIR,
        EFFECT_RENAME, EFFECT_RENAME,    EFFECT_RENAME,       EFFECT_SET,    EFFECT_WRITE,        EFFECT_WRITE,
        EFFECT_ATTR,   EFFECT_SET_XATTR, EFFECT_REMOVE_XATTR, EFFECT_EXPIRE, EFFECT_TRUNCATE,     EFFECT_RELEASE,
        EFFECT_PUNCH,  EFFECT_COPY,      EFFECT_COPY,         EFFECT_DETACH, EFFECT_REMOVE_XATTR,
    };
    if (model->name_count > params->names_max && rng_below(rng, 2))
        return rng_below(rng, 2) ? EFFECT_UNLINK : EFFECT_RMDIR;
    enum effect_kind kind = kinds[rng_below(rng, sizeof kinds / sizeof kinds[0])];
    /* frequent detaches would keep the tree too small */
    return kind == EFFECT_DETACH && rng_below(rng, 4) ? EFFECT_CREATE : kind;
}

void model_random_effect(const struct model *model, const struct tree *tree, struct rng *rng,
                         const struct model_params *params, struct effect *ret_effect)
{
    static char name[NAME_BYTES_MAX], to_name[NAME_BYTES_MAX];
    struct effect effect = {.kind = random_kind(model, rng, params)};
    effect.version = rng_below(rng, 1u << 30);
    effect.time_ns = (int64_t)rng_below(rng, 1u << 30);
    effect.atime_ns = (int64_t)rng_below(rng, 1u << 30);
    effect.mtime_ns = -(int64_t)rng_below(rng, 1u << 30);
    effect.uid = rng_below(rng, 4) ? 0 : (uint32_t)rng_next(rng);
    effect.gid = rng_below(rng, 4) ? 0 : (uint32_t)rng_next(rng);
    effect.mode = (uint32_t)rng_next(rng);
    effect.mask = (uint32_t)rng_below(rng, 32);
    effect.id = random_id(model, rng);
    bool gives_name = effect.kind == EFFECT_CREATE || effect.kind == EFFECT_LINK;
    random_location(model, rng, gives_name ? 7 : 1, name, &effect.dir, &effect.name);
    random_location(model, rng, 4, to_name, &effect.to_dir, &effect.to_name);
    if (rng_below(rng, 2))
        effect.flags = (uint32_t)rng_below(rng, 16);
    if (effect.kind == EFFECT_CREATE)
        random_creation(tree, rng, params, &effect);
    else
        random_change(model, rng, params, &effect);
    if (effect.kind == EFFECT_RELEASE && rng_below(rng, 4))
        effect.id = random_held(model, rng);
    *ret_effect = effect;
}
