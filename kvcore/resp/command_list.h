/* The table of Redis commands. Lookup, arity checks, key positions, COMMAND, the HELP subcommands and the reference
 * page all follow from this table.
 *
 *   X(SYMBOL, "name", arity, flags, first key, last key, key step, EXECUTOR, "group", "syntax", "summary")
 *
 * spec.h describes the fields. The rows of subcommands, named "container|subcommand", follow their container's row.
 *
 * Flags:
 *      W   write                    A   administrative                   S   kvsentinel serves it too
 *      R   read-only                N   allowed before authentication    SO  only kvsentinel serves it
 *      G   may need memory          L   allowed while loading            C   container of subcommands
 *      F   fast                     SC  names a script
 *
 * Syntax: a word in upper case is a keyword, [] is optional, () groups, | separates alternatives, and ... repeats.
 */
#ifndef KV_RESP_COMMAND_LIST_H
#define KV_RESP_COMMAND_LIST_H

#define RESP_COMMAND_LIST(X)                                                                                           \
    X(GET, "get", 2, R | F, 1, 1, 1, STORE, "string", "key", "Returns a key's value.")                                 \
    X(SET, "set", -3, W | G, 1, 1, 1, STORE, "string",                                                                 \
      "key value [NX|XX|IFEQ old] [GET] [EX s|PX ms|EXAT time|PXAT time-ms|KEEPTTL]",                                  \
      "Stores a value, optionally on a condition or with an expiry.")                                                  \
    X(SETNX, "setnx", 3, W | G | F, 1, 1, 1, STORE, "string", "key value", "Stores a value unless the key exists.")    \
    X(SETEX, "setex", 4, W | G, 1, 1, 1, STORE, "string", "key s value",                                               \
      "Stores a value with a time to live in seconds.")                                                                \
    X(PSETEX, "psetex", 4, W | G, 1, 1, 1, STORE, "string", "key ms value",                                            \
      "Stores a value with a time to live in milliseconds.")                                                           \
    X(GETSET, "getset", 3, W | G | F, 1, 1, 1, STORE, "string", "key value",                                           \
      "Stores a value and returns the previous one.")                                                                  \
    X(GETDEL, "getdel", 2, W | F, 1, 1, 1, STORE, "string", "key", "Removes a key and returns its value.")             \
    X(GETEX, "getex", -2, W | F, 1, 1, 1, STORE, "string", "key [EX s|PX ms|EXAT time|PXAT time-ms|PERSIST]",          \
      "Returns a key's value and changes its expiry.")                                                                 \
    X(DELIFEQ, "delifeq", 3, W | F, 1, 1, 1, STORE, "string", "key value", "Removes a key if it has this value.")      \
    X(MGET, "mget", -2, R | F, 1, -1, 1, STORE, "string", "key...", "Returns the values of several keys.")             \
    X(MSET, "mset", -3, W | G, 1, -1, 2, STORE, "string", "(key value)...", "Stores several values atomically.")       \
    X(MSETNX, "msetnx", -3, W | G, 1, -1, 2, STORE, "string", "(key value)...",                                        \
      "Stores several values unless one of the keys exists.")                                                          \
    X(APPEND, "append", 3, W | G | F, 1, 1, 1, STORE, "string", "key value", "Adds bytes to the end of a value.")      \
    X(STRLEN, "strlen", 2, R | F, 1, 1, 1, STORE, "string", "key", "Returns the size of a value in bytes.")            \
    X(GETRANGE, "getrange", 4, R, 1, 1, 1, STORE, "string", "key start end", "Returns a range of a value's bytes.")    \
    X(SUBSTR, "substr", 4, R, 1, 1, 1, STORE, "string", "key start end", "The former name of GETRANGE.")               \
    X(SETRANGE, "setrange", 4, W | G, 1, 1, 1, STORE, "string", "key offset value",                                    \
      "Overwrites bytes from an offset on.")                                                                           \
    X(LCS, "lcs", -3, R, 1, 2, 1, STORE, "string", "key1 key2 [LEN] [IDX] [MINMATCHLEN length] [WITHMATCHLEN]",        \
      "Finds the longest common subsequence. The product of the two sizes is at most 2^20.")                           \
    X(INCR, "incr", 2, W | G | F, 1, 1, 1, STORE, "string", "key", "Adds 1 to a counter.")                             \
    X(DECR, "decr", 2, W | G | F, 1, 1, 1, STORE, "string", "key", "Subtracts 1 from a counter.")                      \
    X(INCRBY, "incrby", 3, W | G | F, 1, 1, 1, STORE, "string", "key amount", "Adds an integer to a counter.")         \
    X(DECRBY, "decrby", 3, W | G | F, 1, 1, 1, STORE, "string", "key amount", "Subtracts an integer from a counter.")  \
    X(INCRBYFLOAT, "incrbyfloat", 3, W | G | F, 1, 1, 1, STORE, "string", "key amount",                                \
      "Adds a floating-point number to a value.")                                                                      \
    X(EXPIRE, "expire", -3, W | F, 1, 1, 1, STORE, "generic", "key s [NX|XX|GT|LT]",                                   \
      "Sets a time to live in seconds.")                                                                               \
    X(PEXPIRE, "pexpire", -3, W | F, 1, 1, 1, STORE, "generic", "key ms [NX|XX|GT|LT]",                                \
      "Sets a time to live in milliseconds.")                                                                          \
    X(EXPIREAT, "expireat", -3, W | F, 1, 1, 1, STORE, "generic", "key time [NX|XX|GT|LT]",                            \
      "Sets the expiry as a Unix time in seconds.")                                                                    \
    X(PEXPIREAT, "pexpireat", -3, W | F, 1, 1, 1, STORE, "generic", "key time-ms [NX|XX|GT|LT]",                       \
      "Sets the expiry as a Unix time in milliseconds.")                                                               \
    X(PERSIST, "persist", 2, W | F, 1, 1, 1, STORE, "generic", "key", "Removes a key's expiry.")                       \
    X(TTL, "ttl", 2, R | F, 1, 1, 1, STORE, "generic", "key", "Returns the time to live in seconds.")                  \
    X(PTTL, "pttl", 2, R | F, 1, 1, 1, STORE, "generic", "key", "Returns the time to live in milliseconds.")           \
    X(EXPIRETIME, "expiretime", 2, R | F, 1, 1, 1, STORE, "generic", "key",                                            \
      "Returns the expiry as a Unix time in seconds.")                                                                 \
    X(PEXPIRETIME, "pexpiretime", 2, R | F, 1, 1, 1, STORE, "generic", "key",                                          \
      "Returns the expiry as a Unix time in milliseconds.")                                                            \
    X(DEL, "del", -2, W, 1, -1, 1, STORE, "generic", "key...", "Removes keys.")                                        \
    X(UNLINK, "unlink", -2, W | F, 1, -1, 1, STORE, "generic", "key...", "The same as DEL.")                           \
    X(EXISTS, "exists", -2, R | F, 1, -1, 1, STORE, "generic", "key...", "Counts how many of the keys exist.")         \
    X(TOUCH, "touch", -2, R | F, 1, -1, 1, STORE, "generic", "key...",                                                 \
      "Marks keys as recently used, and counts them.")                                                                 \
    X(TYPE, "type", 2, R | F, 1, 1, 1, STORE, "generic", "key", "Returns string, or none for a missing key.")          \
    X(RENAME, "rename", 3, W, 1, 2, 1, STORE, "generic", "key newkey",                                                 \
      "Renames a key, replacing any key of the new name.")                                                             \
    X(RENAMENX, "renamenx", 3, W | F, 1, 2, 1, STORE, "generic", "key newkey",                                         \
      "Renames a key unless the new name exists.")                                                                     \
    X(COPY, "copy", -3, W | G, 1, 2, 1, STORE, "generic", "key newkey [DB db] [REPLACE]",                              \
      "Copies a key with its expiry.")                                                                                 \
    X(MOVE, "move", 3, W | F, 1, 1, 1, STORE, "generic", "key db", "Moves a key to another database.")                 \
    X(RANDOMKEY, "randomkey", 1, R, 0, 0, 0, STORE, "generic", "", "Returns a random key.")                            \
    X(SCAN, "scan", -2, R, 0, 0, 0, STORE, "generic", "cursor [MATCH pattern] [COUNT count] [TYPE type]",              \
      "Returns some keys, and a cursor for the next call.")                                                            \
    X(KEYS, "keys", 2, R, 0, 0, 0, STORE, "generic", "pattern", "Returns all keys that match a pattern.")              \
    X(OBJECT, "object", -2, C, 0, 0, 0, STORE, "generic", "", "Inspects a key.")                                       \
    X(OBJECT_ENCODING, "object|encoding", 3, R, 2, 2, 1, STORE, "generic", "key",                                      \
      "Returns the encoding that Redis would report.")                                                                 \
    X(OBJECT_REFCOUNT, "object|refcount", 3, R, 2, 2, 1, STORE, "generic", "key", "Returns 1 if the key exists.")      \
    X(OBJECT_HELP, "object|help", 2, L, 0, 0, 0, CONNECTION, "generic", "", "Lists the subcommands.")                  \
    X(WAIT, "wait", 3, 0, 0, 0, 0, HOST, "generic", "replicas timeout-ms",                                             \
      "Returns how many replicas have this connection's writes.")                                                      \
    X(EVAL, "eval", -3, W | SC, 3, -1, 1, STORE, "scripting", "script numkeys [key...] [argument...]",                 \
      "Runs a Lua script atomically.")                                                                                 \
    X(EVAL_RO, "eval_ro", -3, R | SC, 3, -1, 1, STORE, "scripting", "script numkeys [key...] [argument...]",           \
      "Runs a Lua script that only reads.")                                                                            \
    X(EVALSHA, "evalsha", -3, W | SC, 3, -1, 1, STORE, "scripting", "sha1 numkeys [key...] [argument...]",             \
      "Runs a cached script atomically.")                                                                              \
    X(EVALSHA_RO, "evalsha_ro", -3, R | SC, 3, -1, 1, STORE, "scripting", "sha1 numkeys [key...] [argument...]",       \
      "Runs a cached script that only reads.")                                                                         \
    X(SCRIPT, "script", -2, C, 0, 0, 0, CONNECTION, "scripting", "", "Accesses the cache of scripts.")                 \
    X(SCRIPT_LOAD, "script|load", 3, SC, 0, 0, 0, STORE, "scripting", "script",                                        \
      "Compiles and caches a script, and returns its digest.")                                                         \
    X(SCRIPT_EXISTS, "script|exists", -3, 0, 0, 0, 0, CONNECTION, "scripting", "sha1...",                              \
      "Returns whether scripts are cached.")                                                                           \
    X(SCRIPT_FLUSH, "script|flush", -2, 0, 0, 0, 0, CONNECTION, "scripting", "[ASYNC|SYNC]",                           \
      "Empties the cache of scripts.")                                                                                 \
    X(SCRIPT_HELP, "script|help", 2, L, 0, 0, 0, CONNECTION, "scripting", "", "Lists the subcommands.")                \
    X(MULTI, "multi", 1, F | L, 0, 0, 0, CONNECTION, "transactions", "",                                               \
      "Starts to queue commands for a transaction.")                                                                   \
    X(EXEC, "exec", 1, L, 0, 0, 0, CONNECTION, "transactions", "", "Runs the queued commands atomically.")             \
    X(DISCARD, "discard", 1, F | L, 0, 0, 0, CONNECTION, "transactions", "", "Drops the queued commands.")             \
    X(WATCH, "watch", -2, F | L, 1, -1, 1, CONNECTION, "transactions", "key...",                                       \
      "Makes the next EXEC fail if one of the keys changes.")                                                          \
    X(UNWATCH, "unwatch", 1, F | L, 0, 0, 0, CONNECTION, "transactions", "", "Stops watching all keys.")               \
    X(PING, "ping", -1, F | S, 0, 0, 0, CONNECTION, "connection", "[message]", "Returns PONG, or the message.")        \
    X(ECHO, "echo", 2, F | L, 0, 0, 0, CONNECTION, "connection", "message", "Returns the message.")                    \
    X(HELLO, "hello", -1, F | N | L | S, 0, 0, 0, CONNECTION, "connection",                                            \
      "[version [AUTH user password] [SETNAME name]]", "Selects RESP2 or RESP3, and describes the server.")            \
    X(AUTH, "auth", -2, F | N | L | S, 0, 0, 0, CONNECTION, "connection", "[user] password",                           \
      "Authenticates the connection.")                                                                                 \
    X(SELECT, "select", 2, F | L, 0, 0, 0, CONNECTION, "connection", "db", "Selects a database, from 0 to 15.")        \
    X(RESET, "reset", 1, F | N | L, 0, 0, 0, CONNECTION, "connection", "",                                             \
      "Returns the connection to its initial state.")                                                                  \
    X(QUIT, "quit", -1, F | N | L | S, 0, 0, 0, CONNECTION, "connection", "",                                          \
      "Closes the connection after the pending replies.")                                                              \
    X(CLIENT, "client", -2, C | S, 0, 0, 0, CONNECTION, "connection", "", "Inspects and configures connections.")      \
    X(CLIENT_ID, "client|id", 2, L | S, 0, 0, 0, CONNECTION, "connection", "", "Returns the id of this connection.")   \
    X(CLIENT_GETNAME, "client|getname", 2, L | S, 0, 0, 0, CONNECTION, "connection", "",                               \
      "Returns the name of this connection.")                                                                          \
    X(CLIENT_SETNAME, "client|setname", 3, L | S, 0, 0, 0, CONNECTION, "connection", "name", "Names this connection.") \
    X(CLIENT_SETINFO, "client|setinfo", 4, L | S, 0, 0, 0, CONNECTION, "connection",                                   \
      "(LIB-NAME name|LIB-VER version)", "Records the client library's name or version.")                              \
    X(CLIENT_INFO, "client|info", 2, L | S, 0, 0, 0, HOST, "connection", "", "Describes this connection.")             \
    X(CLIENT_LIST, "client|list", -2, A | L, 0, 0, 0, HOST, "connection", "[TYPE type] [ID id...]",                    \
      "Describes the connections.")                                                                                    \
    X(CLIENT_KILL, "client|kill", -3, A | L, 0, 0, 0, HOST, "connection",                                              \
      "[address] [ID id] [ADDR address] [USER user] [TYPE type] [SKIPME (YES|NO)]", "Closes connections.")             \
    X(CLIENT_HELP, "client|help", 2, L | S, 0, 0, 0, CONNECTION, "connection", "", "Lists the subcommands.")           \
    X(DBSIZE, "dbsize", 1, R, 0, 0, 0, STORE, "server", "", "Counts the keys of the database.")                        \
    X(FLUSHDB, "flushdb", -1, W, 0, 0, 0, STORE, "server", "[ASYNC|SYNC]", "Removes all keys of the database.")        \
    X(FLUSHALL, "flushall", -1, W, 0, 0, 0, STORE, "server", "[ASYNC|SYNC]", "Removes all keys of all databases.")     \
    X(MEMORY, "memory", -2, C, 0, 0, 0, STORE, "server", "", "Reports the use of memory.")                             \
    X(MEMORY_USAGE, "memory|usage", -3, R, 2, 2, 1, STORE, "server", "key [SAMPLES count]",                            \
      "Returns the bytes of memory that a key takes.")                                                                 \
    X(MEMORY_HELP, "memory|help", 2, L, 0, 0, 0, CONNECTION, "server", "", "Lists the subcommands.")                   \
    X(INFO, "info", -1, L | S, 0, 0, 0, HOST, "server", "[section...]", "Returns the server's state and counters.")    \
    X(ROLE, "role", 1, F | L | S, 0, 0, 0, HOST, "server", "", "Returns the server's role in replication.")            \
    X(TIME, "time", 1, F | L, 0, 0, 0, CONNECTION, "server", "", "Returns the server's clock.")                        \
    X(CONFIG, "config", -2, C, 0, 0, 0, HOST, "server", "", "Accesses the settings.")                                  \
    X(CONFIG_GET, "config|get", -3, A | L, 0, 0, 0, HOST, "server", "pattern...",                                      \
      "Returns the settings that match a pattern.")                                                                    \
    X(CONFIG_HELP, "config|help", 2, L, 0, 0, 0, CONNECTION, "server", "", "Lists the subcommands.")                   \
    X(SLOWLOG, "slowlog", -2, C, 0, 0, 0, HOST, "server", "", "Accesses the log of slow requests.")                    \
    X(SLOWLOG_GET, "slowlog|get", -2, A | L, 0, 0, 0, HOST, "server", "[count]", "Returns the latest slow requests.")  \
    X(SLOWLOG_LEN, "slowlog|len", 2, A | L, 0, 0, 0, HOST, "server", "", "Counts the entries of the slow log.")        \
    X(SLOWLOG_RESET, "slowlog|reset", 2, A | L, 0, 0, 0, HOST, "server", "", "Empties the slow log.")                  \
    X(SLOWLOG_HELP, "slowlog|help", 2, L, 0, 0, 0, CONNECTION, "server", "", "Lists the subcommands.")                 \
    X(COMMAND, "command", -1, C | L | S, 0, 0, 0, CONNECTION, "server", "", "Describes all commands.")                 \
    X(COMMAND_COUNT, "command|count", 2, L | S, 0, 0, 0, CONNECTION, "server", "", "Counts the commands.")             \
    X(COMMAND_DOCS, "command|docs", -2, L | S, 0, 0, 0, CONNECTION, "server", "[name...]",                             \
      "Returns the summaries and arguments of commands.")                                                              \
    X(COMMAND_GETKEYS, "command|getkeys", -3, L | S, 0, 0, 0, CONNECTION, "server", "command [argument...]",           \
      "Returns the keys in a command.")                                                                                \
    X(COMMAND_GETKEYSANDFLAGS, "command|getkeysandflags", -3, L | S, 0, 0, 0, CONNECTION, "server",                    \
      "command [argument...]", "Returns the keys in a command, and how it uses them.")                                 \
    X(COMMAND_INFO, "command|info", -2, L | S, 0, 0, 0, CONNECTION, "server", "[name...]",                             \
      "Returns the arity, flags and key positions of commands.")                                                       \
    X(COMMAND_LIST, "command|list", -2, L | S, 0, 0, 0, CONNECTION, "server",                                          \
      "[FILTERBY (MODULE name|ACLCAT category|PATTERN pattern)]", "Returns the names of commands.")                    \
    X(COMMAND_HELP, "command|help", 2, L | S, 0, 0, 0, CONNECTION, "server", "", "Lists the subcommands.")             \
    X(ASKING, "asking", 1, F, 0, 0, 0, CONNECTION, "cluster", "",                                                      \
      "Precedes a command that follows an ASK redirection.")                                                           \
    X(READONLY, "readonly", 1, F | L, 0, 0, 0, CONNECTION, "cluster", "", "Allows reads from a replica of a cluster.") \
    X(READWRITE, "readwrite", 1, F | L, 0, 0, 0, CONNECTION, "cluster", "", "Undoes READONLY.")                        \
    X(CLUSTER, "cluster", -2, C, 0, 0, 0, HOST, "cluster", "", "Describes the cluster.")                               \
    X(CLUSTER_INFO, "cluster|info", 2, 0, 0, 0, 0, HOST, "cluster", "", "Returns the state of the cluster.")           \
    X(CLUSTER_KEYSLOT, "cluster|keyslot", 3, 0, 0, 0, 0, HOST, "cluster", "name",                                      \
      "Returns the hash slot that Redis clients compute for a key.")                                                   \
    X(CLUSTER_MYID, "cluster|myid", 2, 0, 0, 0, 0, HOST, "cluster", "", "Returns the id of this node.")                \
    X(CLUSTER_NODES, "cluster|nodes", 2, 0, 0, 0, 0, HOST, "cluster", "",                                              \
      "Lists the nodes with their roles and slots.")                                                                   \
    X(CLUSTER_SHARDS, "cluster|shards", 2, L, 0, 0, 0, HOST, "cluster", "",                                            \
      "Lists the shards with their slots and nodes.")                                                                  \
    X(CLUSTER_SLOTS, "cluster|slots", 2, L, 0, 0, 0, HOST, "cluster", "", "Lists the slot ranges with their nodes.")   \
    X(CLUSTER_HELP, "cluster|help", 2, L, 0, 0, 0, CONNECTION, "cluster", "", "Lists the subcommands.")                \
    X(SENTINEL, "sentinel", -2, C | SO, 0, 0, 0, HOST, "sentinel", "", "Queries a sentinel.")                          \
    X(SENTINEL_GET_MASTER_ADDR_BY_NAME, "sentinel|get-master-addr-by-name", 3, SO, 0, 0, 0, HOST, "sentinel", "shard", \
      "Returns the address of a shard's primary.")                                                                     \
    X(SENTINEL_MASTER, "sentinel|master", 3, SO, 0, 0, 0, HOST, "sentinel", "shard", "Describes a shard's primary.")   \
    X(SENTINEL_MASTERS, "sentinel|masters", 2, SO, 0, 0, 0, HOST, "sentinel", "",                                      \
      "Describes the primaries of all monitored shards.")                                                              \
    X(SENTINEL_REPLICAS, "sentinel|replicas", 3, SO, 0, 0, 0, HOST, "sentinel", "shard",                               \
      "Describes a shard's replicas.")                                                                                 \
    X(SENTINEL_SLAVES, "sentinel|slaves", 3, SO, 0, 0, 0, HOST, "sentinel", "shard",                                   \
      "The former name of SENTINEL REPLICAS.")                                                                         \
    X(SENTINEL_SENTINELS, "sentinel|sentinels", 3, SO, 0, 0, 0, HOST, "sentinel", "shard",                             \
      "Describes the other sentinels.")                                                                                \
    X(SENTINEL_HELP, "sentinel|help", 2, SO, 0, 0, 0, CONNECTION, "sentinel", "", "Lists the subcommands.")            \
    X(SUBSCRIBE, "subscribe", -2, SO, 0, 0, 0, HOST, "sentinel", "channel...", "Subscribes to a sentinel's events.")   \
    X(PSUBSCRIBE, "psubscribe", -2, SO, 0, 0, 0, HOST, "sentinel", "pattern...",                                       \
      "Subscribes to the events that match a pattern.")                                                                \
    X(UNSUBSCRIBE, "unsubscribe", -1, SO, 0, 0, 0, HOST, "sentinel", "[channel...]",                                   \
      "Ends subscriptions to channels.")                                                                               \
    X(PUNSUBSCRIBE, "punsubscribe", -1, SO, 0, 0, 0, HOST, "sentinel", "[pattern...]",                                 \
      "Ends subscriptions to patterns.")

#endif
