#include "sentinel/paxos/paxos_message.h"

int paxos_ballot_compare(struct paxos_ballot a, struct paxos_ballot b)
{
    if (a.counter != b.counter)
        return a.counter < b.counter ? -1 : 1;
    return (a.run > b.run) - (a.run < b.run);
}

bool paxos_name_is_valid(const char *name)
{
    return register_name_is_valid(bytes_of(name)) || strcmp(name, PAXOS_MEMBERS_NAME) == 0;
}

int paxos_message_encode(struct buf *out, const struct paxos_message *message)
{
    int rc = PEER_CODEC_PUT(out, PEER_CODEC_VERSION, message->kind, message->tag, message->addressee, message->result,
                            message->acceptor, message->configured, message->may_create, message->ballot.counter,
                            message->ballot.run, message->accepted.counter, message->accepted.run,
                            message->value.version, message->value.request);
    if (rc == 0)
        rc = paxos_members_encode(out, &message->members);
    if (rc == 0)
        rc = peer_codec_put_bytes(out, bytes_of(message->address));
    if (rc == 0)
        rc = peer_codec_put_bytes(out, bytes_of(message->name));
    if (rc == 0)
        rc = peer_codec_put_bytes(out, message->value.bytes);
    return rc < 0 || !message->is_saving ? rc : PEER_CODEC_PUT(out, true);
}

/* Limits the counter to INT64_MAX, so that incrementing it cannot overflow. */
static struct paxos_ballot decode_ballot(struct decode *decode)
{
    uint64_t counter = decode_varint_to(decode, INT64_MAX);
    return (struct paxos_ballot){counter, decode_varint(decode)};
}

int paxos_message_decode(struct bytes bytes, struct paxos_message *ret_message)
{
    struct decode decode = peer_codec_begin(bytes);
    ret_message->kind = (enum paxos_kind)decode_varint_to(&decode, PAXOS_ACCEPT);
    ret_message->tag = decode_varint(&decode);
    ret_message->addressee = decode_varint(&decode);
    ret_message->result = (enum paxos_result)decode_varint_to(&decode, PAXOS_FULL);
    ret_message->acceptor = decode_varint(&decode);
    ret_message->configured = decode_varint(&decode);
    ret_message->may_create = decode_varint_to(&decode, 1);
    ret_message->ballot = decode_ballot(&decode);
    ret_message->accepted = decode_ballot(&decode);
    ret_message->value.version = decode_varint(&decode);
    ret_message->value.request = decode_varint(&decode);
    paxos_members_decode(&decode, &ret_message->members);
    peer_codec_get_text(&decode, ret_message->address, sizeof ret_message->address);
    peer_codec_get_text(&decode, ret_message->name, sizeof ret_message->name);
    ret_message->value.bytes = decode_bytes(&decode);
    ret_message->is_saving = peer_codec_has_more(&decode) && decode_varint_to(&decode, 1);
    decode.bad |= ret_message->value.bytes.len > REGISTER_VALUE_BYTES_MAX;
    decode.bad |= ret_message->kind >= PAXOS_READ && !paxos_name_is_valid(ret_message->name);
    return peer_codec_end(&decode);
}
