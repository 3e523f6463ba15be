/* The daemon's side of a restart: gives a new mount to the keeper, or takes one over, and later hands it over.
 *
 *   restarter_open -> restarter_prepare -> (the store and the device) -> restarter_start -> ... restarter_stop
 *
 * A successor that fails must exit through restarter_fail, because an orderly shutdown would end the mount.
 */
#ifndef KV_FSD_RESTARTER_H
#define KV_FSD_RESTARTER_H

#include "fsd/handover.h"
#include "fsd/keeper/journal.h"
#include "fsd/keeper/keeper_link.h"
#include "fsd/store_resume.h"

struct restarter {
    struct options *options;
    struct keeper_link link;
    struct journal journal; /* not open if it could not be created; the mount then ends with the daemon */
    struct handover handover;
    struct store_resume store;
    char pid_namespace[32];
    char datadir_id[48]; /* device and inode number; empty with a server */
    bool is_successor;
    bool is_recovering;  /* the keeper has started this successor while no daemon serves, so it should not fail */
    bool is_terminating; /* SIGTERM has requested the handover */
};

/* Connects to the keeper, by `fd` or the option keeper. For a successor, completes and checks the options. Borrows
 * them. */
int restarter_open(struct restarter *restarter, int fd, struct options *options, struct errmsg *errmsg);
/* Creates the journal, or waits until the predecessor has stopped. Prepares the device for device_mount. */
int restarter_prepare(struct restarter *restarter, struct device *device, struct errmsg *errmsg);
/* Call this after opening an embedded store, and before the mount can hide its directory. */
void restarter_identify_datadir(struct restarter *restarter);
/* Call this after device_mount. A successor restores the file system, and calls device.on_ready. */
void restarter_start(struct restarter *restarter, uv_loop_t *loop, struct store_events *events);
/* Reports the error. A successor sends it to the keeper, and exits. */
void restarter_fail(struct restarter *restarter, const char *text);

/* Returns whether the signal has started a handover, instead of an unmount. */
bool restarter_on_signal(struct restarter *restarter, int number);
/* Makes the keeper close the device. */
void restarter_stop(struct restarter *restarter);
/* Accepts a zeroed struct. */
void restarter_close(struct restarter *restarter);

#endif
