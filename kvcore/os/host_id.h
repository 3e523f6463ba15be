/* Identifies the running kernel. Two programs that get the same id are on the same host, whatever containers and
 * network namespaces they are in, and however they are connected. */
#ifndef KV_OS_HOST_ID_H
#define KV_OS_HOST_ID_H

#include <stdint.h>

/* Linux's boot id (random(4)), 36 characters; "" if it cannot be read. Static. */
const char *host_boot_id(void);
/* Its first 64 bits; 0 if it cannot be read. */
uint64_t host_number(void);

#endif
