#include "sentinel/paxos/paxos_acceptor.h"

#include "kvcore/base/error.h"
#include "sentinel/paxos/paxos_file.h"

#include <stdio.h>
#include <stdlib.h>

#define ACCEPTOR_FILE "acceptor"
#define VOTE_PREFIX   "register-"

enum { FILE_NAME_BYTES = sizeof VOTE_PREFIX + REGISTER_NAME_BYTES };

/* --- persistent state --- */

static struct paxos_vote *find(const struct paxos_acceptor *acceptor, const char *name)
{
    struct paxos_vote *vote;
    LIST_FOREACH(vote, &acceptor->votes, list)
        if (strcmp(vote->name, name) == 0)
            break;
    return vote;
}

const struct paxos_vote *paxos_acceptor_find(const struct paxos_acceptor *acceptor, const char *name)
{
    return find(acceptor, name);
}

static struct paxos_vote *vote_new(const char *name)
{
    struct paxos_vote *vote = calloc(1, sizeof *vote);
    if (vote)
        snprintf(vote->name, sizeof vote->name, "%s", name);
    return vote;
}

static void vote_free(struct paxos_vote *vote)
{
    buf_close(&vote->content);
    free(vote);
}

/* Decodes vote->content into the other fields. */
static int vote_decode(struct paxos_vote *vote)
{
    struct decode decode = peer_codec_begin(buf_bytes(&vote->content));
    vote->promised.counter = decode_varint(&decode);
    vote->promised.run = decode_varint(&decode);
    vote->accepted.counter = decode_varint(&decode);
    vote->accepted.run = decode_varint(&decode);
    vote->value.version = decode_varint(&decode);
    vote->value.request = decode_varint(&decode);
    vote->value.bytes = decode_bytes(&decode);
    return decode.bad ? -EBADMSG : 0;
}

static void vote_link(struct paxos_acceptor *acceptor, struct paxos_vote *vote)
{
    LIST_INSERT_HEAD(&acceptor->votes, vote, list);
    acceptor->name_count += strcmp(vote->name, PAXOS_MEMBERS_NAME) != 0;
}

static void vote_drop(struct paxos_acceptor *acceptor, struct paxos_vote *vote)
{
    LIST_REMOVE(vote, list);
    acceptor->name_count -= strcmp(vote->name, PAXOS_MEMBERS_NAME) != 0;
    vote_free(vote);
}

/* Updates the vote in memory only after the new vote is on disk. */
static int save_vote(struct paxos_acceptor *acceptor, const char *name, struct paxos_ballot promised,
                     struct paxos_ballot accepted, const struct register_value *value)
{
    char file[FILE_NAME_BYTES];
    struct paxos_vote *old = find(acceptor, name), *vote = vote_new(name);
    if (!vote)
        return -ENOMEM;
    snprintf(file, sizeof file, VOTE_PREFIX "%s", name);
    int rc = PEER_CODEC_PUT(&vote->content, PEER_CODEC_VERSION, promised.counter, promised.run, accepted.counter,
                            accepted.run, value->version, value->request);
    if (rc == 0)
        rc = peer_codec_put_bytes(&vote->content, value->bytes);
    if (rc == 0)
        rc = vote_decode(vote);
    if (rc == 0)
        rc = acceptor->disk_error = paxos_file_save(acceptor->disk, file, buf_bytes(&vote->content));
    if (rc < 0) {
        vote_free(vote);
        return rc;
    }
    if (old)
        vote_drop(acceptor, old);
    vote_link(acceptor, vote);
    return 0;
}

static int save_acceptor(struct paxos_acceptor *acceptor)
{
    struct buf content = {0};
    int rc = PEER_CODEC_PUT(&content, PEER_CODEC_VERSION, acceptor->id);
    if (rc == 0)
        rc = paxos_members_encode(&content, &acceptor->members);
    if (rc == 0)
        rc = acceptor->disk_error = paxos_file_save(acceptor->disk, ACCEPTOR_FILE, buf_bytes(&content));
    acceptor->members_are_saved |= rc == 0;
    buf_close(&content);
    return rc;
}

/* --- loading --- */

struct acceptor_loader {
    struct paxos_acceptor *acceptor;
    int rc;
    char file[FILE_NAME_BYTES]; /* the file that `rc` refers to */
};

static void on_file(const char *file, void *user)
{
    struct acceptor_loader *loader = user;
    if (strncmp(file, VOTE_PREFIX, strlen(VOTE_PREFIX)) != 0 || !paxos_name_is_valid(file + strlen(VOTE_PREFIX)))
        return;
    struct paxos_vote *vote = vote_new(file + strlen(VOTE_PREFIX));
    if (vote)
        vote_link(loader->acceptor, vote);
    else
        loader->rc = -ENOMEM;
}

static int load_acceptor(struct paxos_acceptor *acceptor)
{
    struct buf content = {0};
    int rc = paxos_file_load(acceptor->disk, ACCEPTOR_FILE, &content);
    if (rc == 0) {
        struct decode decode = peer_codec_begin(buf_bytes(&content));
        acceptor->id = decode_varint(&decode);
        paxos_members_decode(&decode, &acceptor->members);
        acceptor->members_are_saved = true;
        rc = decode.bad || !acceptor->id ? -EBADMSG : 0;
    }
    buf_close(&content);
    return rc;
}

static int load(struct acceptor_loader *loader)
{
    struct paxos_acceptor *acceptor = loader->acceptor;
    struct paxos_vote *vote;
    /* The previous process may have died between a rename and its sync. Replies must be based on durable state only. */
    int rc = disk_sync_names(acceptor->disk);
    if (rc == 0)
        rc = disk_list(acceptor->disk, on_file, loader);
    if (rc < 0 || loader->rc < 0)
        return rc < 0 ? rc : loader->rc;
    snprintf(loader->file, sizeof loader->file, ACCEPTOR_FILE);
    rc = load_acceptor(acceptor);
    if (rc == -ENOENT && LIST_EMPTY(&acceptor->votes))
        return save_acceptor(acceptor);
    for (vote = LIST_FIRST(&acceptor->votes); vote && rc == 0; vote = LIST_NEXT(vote, list)) {
        snprintf(loader->file, sizeof loader->file, VOTE_PREFIX "%s", vote->name);
        rc = paxos_file_load(acceptor->disk, loader->file, &vote->content);
        if (rc == 0)
            rc = vote_decode(vote);
    }
    return rc;
}

int paxos_acceptor_open(struct paxos_acceptor *acceptor, struct disk *disk, uint64_t new_id, struct errmsg *errmsg)
{
    struct acceptor_loader loader = {.acceptor = acceptor, .file = "."};
    *acceptor = (struct paxos_acceptor){.disk = disk, .id = new_id};
    int rc = load(&loader);
    if (rc == 0)
        return 0;
    if (rc == -EBADMSG || rc == -ENOENT)
        errmsg_set(
            errmsg, rc,
            "the file '%s' is %s: empty the directory, start this sentinel, and add it again with `kv sentinel add`",
            loader.file, rc == -ENOENT ? "missing" : "damaged");
    else if (rc == -ENOTSUP)
        errmsg_set(errmsg, rc, "the file '%s' was written by a newer kvfs: run that version", loader.file);
    else
        errmsg_set(errmsg, rc, "cannot use '%s': %s", loader.file, error_text(rc));
    paxos_acceptor_close(acceptor);
    return rc;
}

void paxos_acceptor_close(struct paxos_acceptor *acceptor)
{
    while (!LIST_EMPTY(&acceptor->votes))
        vote_drop(acceptor, LIST_FIRST(&acceptor->votes));
    buf_close(&acceptor->names);
}

/* --- member list --- */

void paxos_acceptor_learn(struct paxos_acceptor *acceptor, const struct paxos_members *members)
{
    const struct paxos_members *known = &acceptor->members;
    if (members->version <= known->version || (known->registers_id && members->registers_id != known->registers_id))
        return;
    acceptor->members = *members;
    acceptor->members_are_saved = false;
    save_acceptor(acceptor);
}

void paxos_acceptor_retry(struct paxos_acceptor *acceptor)
{
    if (acceptor->disk_error || !acceptor->members_are_saved)
        save_acceptor(acceptor);
}

/* --- requests ----------------------------------------------------------------------------------------------------- */

/* Returns PAXOS_GRANTED if this acceptor may vote on the request, or else the reason to reject it. */
static enum paxos_result check_request(struct paxos_acceptor *acceptor, const struct paxos_message *request)
{
    const struct paxos_members *theirs = &request->members, *ours = &acceptor->members;
    if (ours->registers_id || paxos_members_find(theirs, acceptor->id) >= 0)
        paxos_acceptor_learn(acceptor, theirs);
    if (ours->registers_id && theirs->registers_id && ours->registers_id != theirs->registers_id)
        return PAXOS_FOREIGN;
    if (request->addressee != acceptor->id)
        return PAXOS_WRONG_ID;
    if (theirs->version < ours->version)
        return PAXOS_OUTDATED;
    if (paxos_members_find(ours, acceptor->id) < 0)
        return PAXOS_WRONG_ID;
    return acceptor->members_are_saved || save_acceptor(acceptor) == 0 ? PAXOS_GRANTED : PAXOS_DISK_ERROR;
}

/* Includes registers that have only a promise, because the promised round may still write a value. */
static enum paxos_result list_names(struct paxos_acceptor *acceptor, struct paxos_message *reply)
{
    const struct paxos_vote *vote;
    acceptor->names.len = 0;
    LIST_FOREACH(vote, &acceptor->votes, list)
        if (peer_codec_put_bytes(&acceptor->names, bytes_of(vote->name)) < 0)
            return PAXOS_DISK_ERROR;
    reply->value.bytes = buf_bytes(&acceptor->names);
    return PAXOS_GRANTED;
}

/* Handles PREPARE and ACCEPT. A duplicate request is granted again without a disk write. */
static enum paxos_result cast_vote(struct paxos_acceptor *acceptor, const struct paxos_message *request)
{
    static const struct paxos_vote none;
    const struct paxos_vote *found = find(acceptor, request->name), *vote = found ? found : &none;
    bool accepts = request->kind == PAXOS_ACCEPT;
    if (!found && request->may_create && acceptor->name_count >= REGISTERS_MAX)
        return PAXOS_FULL;
    if (paxos_ballot_compare(request->ballot, vote->promised) < 0)
        return PAXOS_PREEMPTED;
    if (paxos_ballot_compare(request->ballot, accepts ? vote->accepted : vote->promised) == 0)
        return PAXOS_GRANTED;
    int rc = accepts ? save_vote(acceptor, request->name, request->ballot, request->ballot, &request->value)
                     : save_vote(acceptor, request->name, request->ballot, vote->accepted, &vote->value);
    return rc < 0 ? PAXOS_DISK_ERROR : PAXOS_GRANTED;
}

static enum paxos_result handle_register_request(struct paxos_acceptor *acceptor, const struct paxos_message *request,
                                                 struct paxos_message *reply)
{
    enum paxos_result result = request->kind == PAXOS_READ ? PAXOS_GRANTED : cast_vote(acceptor, request);
    const struct paxos_vote *vote = find(acceptor, request->name);
    if (vote) {
        reply->ballot = vote->promised;
        reply->accepted = vote->accepted;
    }
    if (vote && result == PAXOS_GRANTED && request->kind != PAXOS_ACCEPT)
        reply->value = vote->value;
    return result;
}

void paxos_acceptor_handle(struct paxos_acceptor *acceptor, const struct paxos_message *request,
                           struct paxos_message *ret_reply)
{
    *ret_reply = (struct paxos_message){.kind = request->kind,
                                        .tag = request->tag,
                                        .addressee = request->addressee,
                                        .result = check_request(acceptor, request),
                                        .acceptor = acceptor->id};
    ret_reply->members = acceptor->members;
    memcpy(ret_reply->address, request->address, sizeof ret_reply->address);
    memcpy(ret_reply->name, request->name, sizeof ret_reply->name);
    if (ret_reply->result != PAXOS_GRANTED || request->kind == PAXOS_HELLO)
        return;
    ret_reply->result = request->kind == PAXOS_NAMES ? list_names(acceptor, ret_reply)
                                                     : handle_register_request(acceptor, request, ret_reply);
}
