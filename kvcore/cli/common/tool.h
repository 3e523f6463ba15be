/* Shared by all commands of `kv`: finding the store, sending requests, and turning an error into a message and an exit
 * code. */
#ifndef KV_CLI_COMMON_TOOL_H
#define KV_CLI_COMMON_TOOL_H

#include "kvcore/client/client.h"

enum tool_exit {
    EXIT_OK = 0,
    EXIT_NO = 1,          /* the answer is no: no such key, or a condition that is not met */
    EXIT_USAGE = 2,       /* invalid command line */
    EXIT_UNREACHABLE = 3, /* no answer from the store */
    EXIT_FAILED = 4,
    EXIT_GONE = 5, /* watch: the history no longer reaches back to the index */
};

#define DEFAULT_TIMEOUT_MS  15000 /* longer than a lease: a change waits so long for a mount that stands still */
#define TOOL_SOURCE_DEFAULT "the default"

struct tool;

/* A row of the table in kv.c. */
struct command {
    const char *name;
    const char *usage; /* its arguments: "[-p] KEY..." */
    const char *summary;
    const char *help; /* more than the summary, options included */
    int (*run)(struct tool *tool, int argc, char **argv);
};

struct tool {
    char **argv; /* of the program */
    const struct command *command;
    struct address address;   /* where to connect */
    char directory[4096];     /* set if the store was given as a directory; else empty */
    const char *store_source; /* origin of the address, for messages: "-s", "$KV_STORE", TOOL_SOURCE_DEFAULT */
    uint32_t timeout_ms;      /* 0: none */
    bool replica;             /* read from a replica, and change nothing */
    bool json;
    const char *durability; /* level that each change requests; NULL: the server's */
    uv_loop_t *loop;
    struct client *client; /* made by the first tool_call */
    uint32_t shard;        /* the only one that tool_call asks; 0: any that has to answer (shards.h) */
    bool waits;            /* in tool_wait */
    enum kv_op last_op;    /* of the last tool_call */
    uint64_t last_options; /* likewise */
};

/* Sets the store's address from `store`, which came from `source` (borrowed). 0, or EXIT_USAGE after a message. */
int tool_locate(struct tool *tool, const char *store, const char *source);

/* How to connect for a request of this kind. */
struct client_options tool_client_options(const struct tool *tool, enum kv_op op);

/* Adds to a request what the global options require. */
struct kv_request tool_request(const struct tool *tool, const struct kv_request *request);

/* Runs one request and returns its reply, borrowed until the next call. Connects first if needed. */
const struct kv_reply *tool_call(struct tool *tool, const struct kv_request *request);

/* For requests that were submitted to the client's backend: runs one turn of the loop, which waits for news. Their
 * callbacks have to call tool_wake, or the turn goes on waiting after a reply that a timer has brought. */
void tool_wait(struct tool *tool);
void tool_wake(struct tool *tool);

/* The exit code for a command that got this reply: EXIT_OK, or after an error a message. The message says what failed,
 * on which key (may be NULL), why, and if possible what to do next. */
int tool_check(struct tool *tool, const char *key, const struct kv_reply *reply);

/* Has the client found the store to be a cluster? Then this is the advice where a shard does not answer. */
bool tool_in_cluster(const struct tool *tool);
#define TOOL_SHARD_DOWN "a shard of the cluster is down: `kv cluster check` tells what to do"

/* The same for a command with two names: "kv: mv FROM -> TO: ...". */
int tool_check_pair(struct tool *tool, const char *from, const char *to, const struct kv_reply *reply);

/* Asks for a key's attributes, beside the command's own requests. `options`: KV_OPT_FOLLOW or 0. 0, or the error;
 * prints nothing. Invalidates the last reply, but keeps last_op. */
int tool_stat(struct tool *tool, const char *key, uint64_t options, struct kv_attr *ret_attr);

/* Reports success, for a change that has no other output. */
void tool_print_done(const struct tool *tool);

/* Prints "kv: get: ..." to stderr. */
void tool_complain(const struct tool *tool, const char *format, ...) __attribute__((format(printf, 2, 3)));

/* Ends the connection, and with it the last reply. The next tool_call connects anew. */
void tool_disconnect(struct tool *tool);

void tool_close(struct tool *tool);

static inline struct kv_ref tool_ref(const char *key) { return kv_ref_key(bytes_of(key)); }

/* Makes a ref of every `step`th word. The caller frees the array. */
struct kv_ref *tool_refs_new(char **words, int count, int step);

/* Runs one command of kv. Returns the exit code. */
typedef int command_run(struct tool *tool, int argc, char **argv);

#endif
