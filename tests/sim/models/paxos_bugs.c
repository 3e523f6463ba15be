#include "tests/sim/models/paxos_bugs.h"

#include "sentinel/paxos/paxos_file.h"
#include "sentinel/paxos/paxos_internal.h"

#define WRAPPED(name) __typeof__(name) __wrap_##name, __real_##name

WRAPPED(paxos_acceptor_handle);
WRAPPED(paxos_proposer_handle_reply);
WRAPPED(paxos_members_drop);
WRAPPED(paxos_file_save);
WRAPPED(disk_sync_names);

static enum paxos_flaw planted;
static bool skips_sync;
static struct paxos_message last_peek;
static char last_peek_bytes[64];

void paxos_flaws_plant(enum paxos_flaw flaw)
{
    planted = flaw;
    last_peek.tag = 0;
}

void __wrap_paxos_acceptor_handle(struct paxos_acceptor *acceptor, const struct paxos_message *request,
                                  struct paxos_message *ret_answer)
{
    struct paxos_vote *vote = (struct paxos_vote *)paxos_acceptor_find(acceptor, request->name);
    if (planted == FLAW_BROKEN_PROMISE && vote && request->kind == PAXOS_ACCEPT)
        vote->promised = vote->accepted;
    if (planted == FLAW_NO_FENCE && request->kind >= PAXOS_READ &&
        request->members.version < acceptor->members.version) {
        struct paxos_message renewed = *request;
        renewed.members = acceptor->members;
        __real_paxos_acceptor_handle(acceptor, &renewed, ret_answer);
        ret_answer->members = request->members;
        return;
    }
    __real_paxos_acceptor_handle(acceptor, request, ret_answer);
    if (planted == FLAW_NO_REWRITE && request->kind == PAXOS_NAMES)
        ret_answer->value.bytes.len = 0;
}

/* An answer to a peek with an older value than the one before seems to agree with that. */
void __wrap_paxos_proposer_handle_reply(struct paxos *paxos, const struct paxos_message *answer)
{
    if (planted == FLAW_NO_WRITE_BACK && answer->kind == PAXOS_READ && answer->result == PAXOS_GRANTED) {
        if (answer->tag != last_peek.tag || paxos_ballot_compare(answer->accepted, last_peek.accepted) > 0) {
            last_peek = *answer;
            if (answer->value.bytes.len)
                last_peek.value.bytes.data = memcpy(last_peek_bytes, answer->value.bytes.data, answer->value.bytes.len);
        }
        last_peek.acceptor = answer->acceptor;
        answer = &last_peek;
    }
    __real_paxos_proposer_handle_reply(paxos, answer);
}

void __wrap_paxos_members_drop(struct paxos_members *members, unsigned place)
{
    __real_paxos_members_drop(members, place);
    if (planted != FLAW_TWO_AT_ONCE || members->list.count < 2)
        return;
    __real_paxos_members_drop(members, 0);
    members->version--;
}

int __wrap_paxos_file_save(struct disk *disk, const char *name, struct bytes content)
{
    skips_sync = planted == FLAW_NO_SYNC && strcmp(name, "acceptor") != 0;
    int rc = __real_paxos_file_save(disk, name, content);
    skips_sync = false;
    return rc;
}

int __wrap_disk_sync_names(struct disk *disk) { return skips_sync ? 0 : __real_disk_sync_names(disk); }
