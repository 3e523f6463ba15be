/* The handlers of the Redis commands that the store executes. Internal to the store. */
#ifndef KV_STORE_REDIS_HANDLERS_H
#define KV_STORE_REDIS_HANDLERS_H

#include "kvcore/store/redis/call.h"

/* X(command, handler): the command is a symbol of command_list.h, and its handler is the function redis_HANDLER. */
#define REDIS_HANDLER_LIST(X)                                                                                          \
    /* strings.c */                                                                                                    \
    X(GET, GET)                                                                                                        \
    X(MGET, MGET)                                                                                                      \
    X(GETDEL, GETDEL)                                                                                                  \
    X(GETEX, GETEX)                                                                                                    \
    X(SET, SET)                                                                                                        \
    X(SETNX, SETNX)                                                                                                    \
    X(SETEX, SETEX)                                                                                                    \
    X(PSETEX, SETEX)                                                                                                   \
    X(GETSET, GETSET)                                                                                                  \
    X(MSET, MSET)                                                                                                      \
    X(MSETNX, MSET)                                                                                                    \
    X(DELIFEQ, DELIFEQ)                                                                                                \
    /* ranges.c */                                                                                                     \
    X(STRLEN, STRLEN)                                                                                                  \
    X(GETRANGE, GETRANGE)                                                                                              \
    X(SUBSTR, GETRANGE)                                                                                                \
    X(APPEND, APPEND)                                                                                                  \
    X(SETRANGE, SETRANGE)                                                                                              \
    /* lcs.c */                                                                                                        \
    X(LCS, LCS)                                                                                                        \
    /* counters.c */                                                                                                   \
    X(INCR, INCR)                                                                                                      \
    X(DECR, INCR)                                                                                                      \
    X(INCRBY, INCR)                                                                                                    \
    X(DECRBY, INCR)                                                                                                    \
    X(INCRBYFLOAT, INCRBYFLOAT)                                                                                        \
    /* expiry.c */                                                                                                     \
    X(EXPIRE, EXPIRE)                                                                                                  \
    X(PEXPIRE, EXPIRE)                                                                                                 \
    X(EXPIREAT, EXPIRE)                                                                                                \
    X(PEXPIREAT, EXPIRE)                                                                                               \
    X(PERSIST, PERSIST)                                                                                                \
    X(TTL, TTL)                                                                                                        \
    X(PTTL, TTL)                                                                                                       \
    X(EXPIRETIME, TTL)                                                                                                 \
    X(PEXPIRETIME, TTL)                                                                                                \
    /* generic.c */                                                                                                    \
    X(DEL, DEL)                                                                                                        \
    X(UNLINK, DEL)                                                                                                     \
    X(EXISTS, EXISTS)                                                                                                  \
    X(TOUCH, EXISTS)                                                                                                   \
    X(TYPE, TYPE)                                                                                                      \
    X(OBJECT_ENCODING, OBJECT)                                                                                         \
    X(OBJECT_REFCOUNT, OBJECT)                                                                                         \
    X(MEMORY_USAGE, MEMORY_USAGE)                                                                                      \
    X(SELECT, SELECT)                                                                                                  \
    /* rename.c */                                                                                                     \
    X(RENAME, RENAME)                                                                                                  \
    X(RENAMENX, RENAME)                                                                                                \
    X(MOVE, MOVE)                                                                                                      \
    X(COPY, COPY)                                                                                                      \
    /* keyspace.c */                                                                                                   \
    X(KEYS, KEYS)                                                                                                      \
    X(SCAN, SCAN)                                                                                                      \
    X(RANDOMKEY, RANDOMKEY)                                                                                            \
    X(DBSIZE, DBSIZE)                                                                                                  \
    X(FLUSHDB, FLUSHDB)                                                                                                \
    X(FLUSHALL, FLUSHALL)                                                                                              \
    /* exec_resp.c, with eval.c */                                                                                     \
    X(EVAL, EVAL)                                                                                                      \
    X(EVAL_RO, EVAL)                                                                                                   \
    X(SCRIPT_LOAD, EVAL)                                                                                               \
    /* watch.c */                                                                                                      \
    X(WATCH, WATCH)

#define X(command, handler) redis_handler redis_##handler;
REDIS_HANDLER_LIST(X)
#undef X

#endif
