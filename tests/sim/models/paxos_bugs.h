/* Breaks one rule of the built-in registers at a time, to show that a test would notice. The linker puts the functions
 * of paxos_bugs.c in front of the product's (--wrap in the Makefile). */
#ifndef KV_TESTS_SIM_MODELS_PAXOS_BUGS_H
#define KV_TESTS_SIM_MODELS_PAXOS_BUGS_H

enum paxos_flaw {
    FLAW_NONE,
    FLAW_NO_FENCE,       /* acceptors vote under older lists */
    FLAW_NO_REWRITE,     /* a change does not settle the present list */
    FLAW_NO_WRITE_BACK,  /* a get tells a value that only a minority has */
    FLAW_BROKEN_PROMISE, /* acceptors accept a lower ballot than they have promised */
    FLAW_NO_SYNC,        /* acceptors answer before their vote is on disk */
    FLAW_SAME_ID,        /* a sentinel that has lost its votes stays the same member; the test does that itself */
    FLAW_TWO_AT_ONCE,    /* a change removes two members */
};

/* Also makes the flaws forget what they have seen. */
void paxos_flaws_plant(enum paxos_flaw flaw);

#endif
