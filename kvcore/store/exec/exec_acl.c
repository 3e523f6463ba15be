/* Set-id bits and POSIX ACLs: a new inode inherits an ACL, chmod changes the access ACL, and setting the access ACL
 * changes the mode. Such a request has one version but several effects. The effect that may run out of memory comes
 * first, and is undone if a later one fails.
 */
#include "kvcore/base/acl.h"
#include "kvcore/base/error.h"
#include "kvcore/base/limits.h"
#include "kvcore/containers/xattr.h"
#include "kvcore/store/exec/exec.h"

#include <endian.h>

static bool has_acl(const struct inode *inode, const char *name, struct bytes *ret_acl)
{
    const struct inode_ext *ext = inode_ext(inode);
    return ext && ext->xattrs && xattrs_get(ext->xattrs, bytes_of(name), ret_acl);
}

static int set_xattr(struct exec *exec, struct inode **inode, const char *name, struct bytes value)
{
    struct effect effect = exec_inode_effect(exec, EFFECT_SET_XATTR, *inode);
    effect.name = bytes_of(name);
    effect.value = value;
    int rc = exec_apply(exec, &effect);
    if (rc == 0)
        *inode = effect.ret_inode;
    return rc;
}

static int set_mode(struct exec *exec, struct inode **inode, uint32_t mode)
{
    struct effect effect = exec_inode_effect(exec, EFFECT_ATTR, *inode);
    effect.mask = EFFECT_MODE;
    effect.mode = mode & 07777;
    int rc = exec_apply(exec, &effect);
    if (rc == 0)
        *inode = effect.ret_inode;
    return rc;
}

uint32_t exec_permitted_mode(const struct exec *exec, const struct inode *inode, uint32_t mode)
{
    struct bytes groups = exec->request->groups;
    uint32_t group;
    if (!(exec->request->options & KV_OPT_GROUPS))
        return mode;
    for (size_t at = 0; at + sizeof group <= groups.len; at += sizeof group) {
        memcpy(&group, groups.data + at, sizeof group);
        if (le32toh(group) == inode_owner(inode).gid)
            return mode;
    }
    return mode & ~(uint32_t)S_ISGID;
}

int exec_drop_setid(struct exec *exec, struct inode **inode)
{
    uint32_t mode = (*inode)->mode, left = exec_permitted_mode(exec, *inode, kv_mode_without_setid(mode));
    if (!(exec->request->options & KV_OPT_DROP_SETID) || S_ISDIR(mode) || left == mode)
        return 0;
    return set_mode(exec, inode, left);
}

bool exec_inherits_acl(const struct inode *dir, uint32_t type)
{
    struct bytes acl;
    return type != S_IFLNK && has_acl(dir, ACL_DEFAULT, &acl);
}

uint64_t exec_inherited_cost(const struct inode *dir, uint32_t type)
{
    struct bytes acl;
    if (!has_acl(dir, ACL_DEFAULT, &acl))
        return 0;
    return inode_ext_cost(NULL) + (type == S_IFDIR ? 2 : 1) * (acl.len + 2 * sizeof ACL_DEFAULT);
}

int exec_create_inheriting(struct exec *exec, const struct inode *dir, struct effect *effect, struct inode **ret_inode)
{
    char access[ACL_BYTES_MAX];
    struct bytes acl;
    if (!has_acl(dir, ACL_DEFAULT, &acl))
        return -EINVAL;
    memcpy(access, acl.data, acl.len);
    effect->mode = acl_inherit(access, acl.len, effect->mode);
    int rc = exec_apply(exec, effect);
    if (rc < 0)
        return rc;
    /* The directory's xattr list, into which `acl` points, does not move while the new inode gets its own. */
    struct inode *inode = effect->ret_inode;
    if (acl_is_extended(acl))
        rc = set_xattr(exec, &inode, ACL_ACCESS, bytes_make(access, acl.len));
    if (rc == 0 && inode_is_dir(inode))
        rc = set_xattr(exec, &inode, ACL_DEFAULT, acl);
    if (rc < 0) {
        bool unnamed = effect->flags & EFFECT_HOLD;
        struct effect undo = exec_effect(exec, unnamed               ? EFFECT_RELEASE
                                               : inode_is_dir(inode) ? EFFECT_RMDIR
                                                                     : EFFECT_UNLINK);
        undo.id = effect->id;
        undo.dir = effect->dir;
        undo.name = effect->name;
        exec_apply(exec, &undo);
        return rc;
    }
    *ret_inode = inode;
    return 0;
}

int exec_chmod_acl(struct exec *exec, struct inode **inode, uint32_t mode)
{
    char changed[ACL_BYTES_MAX];
    struct bytes acl;
    if (!has_acl(*inode, ACL_ACCESS, &acl))
        return 0;
    memcpy(changed, acl.data, acl.len);
    acl_chmod(changed, acl.len, mode);
    return set_xattr(exec, inode, ACL_ACCESS, bytes_make(changed, acl.len));
}

bool exec_is_acl(struct bytes name)
{
    return bytes_equal(name, bytes_of(ACL_ACCESS)) || bytes_equal(name, bytes_of(ACL_DEFAULT));
}

int exec_set_acl(struct exec *exec, struct inode *inode, struct bytes name, struct bytes acl)
{
    struct bytes old;
    if (S_ISLNK(inode->mode))
        return -EOPNOTSUPP;
    int rc = acl_check(acl);
    if (rc < 0)
        return rc;
    if (bytes_equal(name, bytes_of(ACL_DEFAULT)))
        return inode_is_dir(inode) ? set_xattr(exec, &inode, ACL_DEFAULT, acl) : -EACCES;
    uint32_t mode = exec_permitted_mode(exec, inode, (inode->mode & ~0777u) | acl_mode(acl));
    if (acl_is_extended(acl)) {
        rc = set_xattr(exec, &inode, ACL_ACCESS, acl);
    } else if (has_acl(inode, ACL_ACCESS, &old)) { /* the new ACL is equivalent to the mode */
        struct effect effect = exec_inode_effect(exec, EFFECT_REMOVE_XATTR, inode);
        effect.name = name;
        rc = exec_apply(exec, &effect);
        inode = rc == 0 ? effect.ret_inode : inode;
    }
    return rc < 0 ? rc : set_mode(exec, &inode, mode);
}
