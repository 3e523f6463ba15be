#include "tests/sim/models/paxos_bugs.h"

#include "sentinel/paxos/paxos_file.h"
#include "sentinel/paxos/paxos_internal.h"

#define WRAPPED(name) typeof(name) __wrap_##name, __real_##name

WRAPPED(paxos_acceptor_handle);
WRAPPED(paxos_proposer_handle_reply);
WRAPPED(paxos_members_drop);
WRAPPED(paxos_save_run);
WRAPPED(disk_sync_names);

static enum paxos_bug injected;
static bool skips_sync;
static struct paxos_message last_read;
static char last_read_bytes[REGISTER_VALUE_BYTES_MAX];

void paxos_bugs_inject(enum paxos_bug bug)
{
    injected = bug;
    last_read.tag = 0;
}

void __wrap_paxos_acceptor_handle(struct paxos_acceptor *acceptor, const struct paxos_message *request,
                                  struct paxos_message *ret_reply)
{
    struct paxos_vote *vote = (struct paxos_vote *)paxos_acceptor_find(acceptor, request->name);
    if (injected == BUG_BROKEN_PROMISE && vote && request->kind == PAXOS_ACCEPT)
        vote->promised = vote->accepted;
    if (injected == BUG_NO_FENCE && request->kind >= PAXOS_READ &&
        request->members.version < acceptor->members.version) {
        struct paxos_message renewed = *request;
        renewed.members = acceptor->members;
        __real_paxos_acceptor_handle(acceptor, &renewed, ret_reply);
        ret_reply->members = request->members;
        return;
    }
    __real_paxos_acceptor_handle(acceptor, request, ret_reply);
    if (injected == BUG_NO_REWRITE && request->kind == PAXOS_NAMES)
        ret_reply->value.bytes.len = 0;
}

/* Makes a reply to a quorum read that has an older value look like the newest reply so far. */
void __wrap_paxos_proposer_handle_reply(struct paxos *paxos, const struct paxos_message *reply)
{
    if (injected == BUG_NO_WRITE_BACK && reply->kind == PAXOS_READ && reply->result == PAXOS_GRANTED) {
        if (reply->tag != last_read.tag || paxos_ballot_compare(reply->accepted, last_read.accepted) > 0) {
            last_read = *reply;
            if (reply->value.bytes.len)
                last_read.value.bytes.data = memcpy(last_read_bytes, reply->value.bytes.data, reply->value.bytes.len);
        }
        last_read.acceptor = reply->acceptor;
        reply = &last_read;
    }
    __real_paxos_proposer_handle_reply(paxos, reply);
}

void __wrap_paxos_members_drop(struct paxos_members *members, unsigned index)
{
    __real_paxos_members_drop(members, index);
    if (injected != BUG_TWO_AT_ONCE || members->list.count < 2)
        return;
    __real_paxos_members_drop(members, 0);
    members->version--;
}

/* With the bug, each vote is saved by a rename, which is not synced. */
void __wrap_paxos_save_run(struct paxos_save *save)
{
    skips_sync = injected == BUG_NO_SYNC && save->name[0];
    if (skips_sync)
        save->location = PAXOS_FILE_UNKNOWN;
    __real_paxos_save_run(save);
    skips_sync = false;
}

int __wrap_disk_sync_names(struct disk *disk) { return skips_sync ? 0 : __real_disk_sync_names(disk); }
