#include "fsd/ops/caller.h"

#include "fsd/host/proc_status.h"

#include <endian.h>
#include <linux/capability.h>
#include <stdio.h>

/* Is the process in another user namespace? There everybody may have all capabilities. */
static bool is_elsewhere(const struct fuse_ctx *context)
{
    struct stat ours, theirs;
    char path[64];
    snprintf(path, sizeof path, "/proc/%d/ns/user", (int)context->pid);
    if (stat("/proc/self/ns/user", &ours) != 0 || stat(path, &theirs) != 0)
        return context->uid;
    return ours.st_ino != theirs.st_ino;
}

/* Where /proc does not tell, for example of a process that is hidden from us, root has all capabilities. */
void asker_look(fuse_req_t req, struct asker *ret_asker)
{
    const struct fuse_ctx *context = fuse_req_ctx(req);
    struct buf *groups = &fs_of(req)->groups;
    struct status status = {.capabilities = context->uid ? 0 : ~0ull};
    uint32_t group = htole32(context->gid);
    groups->len = 0;
    (void)buf_append(groups, &group, sizeof group); /* without memory the group is left out */
    (void)status_read(context->pid, &status, groups);
    *ret_asker = (struct asker){
        .pid = context->pid,
        .uid = context->uid,
        .capabilities = status.capabilities,
        .elsewhere = status.capabilities && is_elsewhere(context),
        .groups = buf_bytes(groups),
    };
}

/* Does the process's user namespace have this id? `map`: "uid_map" or "gid_map" (user_namespaces(7)), where we read our
 * own ids. */
static bool has_id(const struct asker *asker, const char *map, uint32_t id)
{
    char path[64];
    uint32_t first, count;
    bool has = false;
    snprintf(path, sizeof path, "/proc/%d/%s", (int)asker->pid, map);
    FILE *file = fopen(path, "re");
    while (file && !has && fscanf(file, "%*u %u %u", &first, &count) == 2)
        has = id >= first && id - first < count;
    if (file)
        fclose(file);
    return has;
}

/* The kernel's rule: CAP_FOWNER does not depend on the file's group. */
bool asker_can_for(const struct asker *asker, unsigned capability, const struct stat *file)
{
    if (!asker->elsewhere || !(asker->capabilities >> capability & 1))
        return asker_can(asker, capability);
    return has_id(asker, "uid_map", file->st_uid) &&
           (capability == CAP_FOWNER || has_id(asker, "gid_map", file->st_gid));
}

bool asker_in_group(const struct asker *asker, gid_t gid)
{
    uint32_t group;
    for (size_t at = 0; at < asker->groups.len; at += sizeof group) {
        memcpy(&group, asker->groups.data + at, sizeof group);
        if (le32toh(group) == gid)
            return true;
    }
    return false;
}

bool asker_is_capable(fuse_req_t req, unsigned capability)
{
    struct asker asker;
    asker_look(req, &asker);
    return asker_can(&asker, capability);
}

static void must_be_of(const struct fs *fs, uid_t uid, struct kv_request *request)
{
    if (fs->view.has_uid)
        return;
    request->options |= KV_OPT_IF_OWNER;
    request->if_owner = uid;
}

void asker_must_own(fuse_req_t req, struct kv_request *request)
{
    if (fuse_req_ctx(req)->uid)
        must_be_of(fs_of(req), fuse_req_ctx(req)->uid, request);
}

/* `seen`: the node's attributes, if the capability depends on its owner; the store then checks that the owner is still
 * the same. */
static const struct kv_request *entitle(struct fs_call *call, const struct asker *asker, const struct kv_attr *seen)
{
    struct kv_request *request = &call->second;
    struct stat file = seen ? attr_to_stat(seen, &call->fs->view) : (struct stat){0};
    bool chowns = request->options & (KV_OPT_UID | KV_OPT_GID);
    bool capable = asker_can_for(asker, chowns ? CAP_CHOWN : CAP_FOWNER, &file);
    request->options &= ~(uint64_t)KV_OPT_IF_OWNER;
    if (!capable || seen)
        must_be_of(call->fs, capable ? seen->uid : asker->uid, request);
    if (kv_op_info(request->op)->options & KV_OPT_GROUPS && !call->fs->view.has_gid &&
        !asker_can_for(asker, CAP_FSETID, &file)) {
        request->options |= KV_OPT_GROUPS;
        request->groups = asker->groups;
    }
    return request;
}

static const struct kv_request *finish_seen(struct fs_call *call, const struct kv_reply *reply)
{
    struct asker asker;
    call->finish = call->finish_entitled;
    if (reply->error)
        return call->finish(call, reply);
    asker_look(call->req, &asker);
    return entitle(call, &asker, &reply->attr);
}

const struct kv_request *asker_entitle(struct fs_call *call)
{
    struct asker asker;
    asker_look(call->req, &asker);
    if (!asker.elsewhere)
        return entitle(call, &asker, NULL);
    call->finish_entitled = call->finish;
    call->finish = finish_seen;
    call->fs->asked = (struct kv_request){.op = KV_OP_STAT, .node = call->second.node};
    return &call->fs->asked;
}
