/* How an embedded store asks its mount whether a key client's write must wait (kvcore/store/exec/busy_file.h). */
#ifndef KV_RPC_BUSY_WRITE_H
#define KV_RPC_BUSY_WRITE_H

/* Whether a write also waits for the file's readers on an embedded mount, because it may make the file longer. */
enum store_reader_wait { READER_WAIT_NONE, READER_WAIT_FIRST_TRY, READER_WAIT_RETRY };

/* Why a write to a file must yield for an embedded mount. */
enum store_busy { BUSY_NONE, BUSY_CHANGING, BUSY_READERS };

#endif
