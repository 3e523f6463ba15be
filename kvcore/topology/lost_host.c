#include "kvcore/topology/lost_host.h"

#include <string.h>

struct errmsg lost_host_replace(const char *address)
{
    const char *port = strrchr(address, ':');
    int len = port ? (int)(port - address) : (int)strlen(address);
    struct errmsg advice;
    errmsg_set(&advice, 0,
               "add a new host with `kv setup add` and `kv setup apply`, and then run `kv setup remove %.*s` "
               "(without kv setup: `kv member remove`)",
               len, address);
    return advice;
}
