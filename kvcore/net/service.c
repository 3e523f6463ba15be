#include "kvcore/net/service.h"

void service_reply(struct conn *conn, uint32_t id, struct kv_reply *reply)
{
    int rc = encode_reply(&conn->out, id, reply);
    if (rc < 0)
        conn_close(conn, rc);
    else
        conn_flush_soon(conn);
}
