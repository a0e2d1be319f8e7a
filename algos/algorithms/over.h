/* over.h - the option `over` of algorithms that can connect whole nodes, as NCCL does, or whole sites. */
#ifndef CHORALE_ALGOS_ALGORITHMS_OVER_H
#define CHORALE_ALGOS_ALGORITHMS_OVER_H

#include "algos/groups.h"
#include "algos/schedule.h"

#define OVER_OPTION(text)                                                                                              \
    {                                                                                                                  \
        .key = "over", .type = OPTION_CHOICE, .choices = OVER_CHOICES, .default_text = "auto",                         \
        .help = text "; auto = nodes if the job has several nodes, and some node has several workers"                  \
    }

#endif
