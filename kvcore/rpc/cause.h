/* The cause of an error reply in the protocol (docs/dev/protocol.md, "Errors").
 *
 * Released programs neither send nor read a cause. They match the parts of messages below, so a message that contains
 * one must keep it for as long as those releases are supported.
 */
#ifndef KV_RPC_CAUSE_H
#define KV_RPC_CAUSE_H

#include "kvcore/base/bytes.h"
#include "kvcore/base/error.h"

#define NO_PRIMARY_TEXT     "not the primary, and it knows of none"
#define NOT_ACCEPTED_TEXT   "this node has not been accepted by"
#define RECONFIGURING_TEXT  "another change of the sentinels is in progress"
#define STORE_FULL_TEXT     "the store is full: it uses"
#define UNKNOWN_OPTION_TEXT "unknown option"

/* A client announces that it reads causes by giving its first `hello` this message id. A later `hello` must have the id
 * 0, because any other id would clear one of the session's reply slots.
 *
 * Rejected: an option, because released servers fail a `hello` with an unknown option; and the notification `supports`,
 * because it follows `hello`, whose own errors need a cause. */
enum { CAUSES_HELLO_ID = 65535 };

/* Returns the name of the cause in the protocol, or NULL if the cause is never sent. */
const char *cause_name(enum error_cause cause);

/* Returns the cause of a received error. If the peer has sent none, name.data is NULL and the cause is derived from
 * `text`. No other function may branch on the wording of our own messages. An unknown name yields ERROR_CAUSE_NONE. */
enum error_cause cause_decode(int code, struct bytes name, const char *text);

#endif
