/* Users' plug-ins include this path (docs/extending/stable-headers.md). */
#include "algos/algorithms/costs.h"
