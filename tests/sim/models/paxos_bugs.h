/* Injects one bug at a time into the built-in registers, to show that the tests detect it. The linker redirects calls
 * to the wrappers in paxos_bugs.c (--wrap in tests.mk).
 */
#ifndef KV_TESTS_SIM_MODELS_PAXOS_BUGS_H
#define KV_TESTS_SIM_MODELS_PAXOS_BUGS_H

enum paxos_bug {
    BUG_NONE,
    BUG_NO_FENCE,       /* acceptors vote under an outdated member list */
    BUG_NO_REWRITE,     /* a reconfiguration does not rewrite the registers */
    BUG_NO_WRITE_BACK,  /* a get returns a value that only a minority has */
    BUG_BROKEN_PROMISE, /* acceptors accept a lower ballot than they have promised */
    BUG_NO_SYNC,        /* acceptors reply before their vote is on disk */
    BUG_SAME_ID,        /* a sentinel that has lost its votes keeps its id; injected by the test itself */
    BUG_TWO_AT_ONCE,    /* a reconfiguration removes two members */
};

/* Selects the bug, and resets the wrappers' state. */
void paxos_bugs_inject(enum paxos_bug bug);

#endif
