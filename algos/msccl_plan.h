/* Users' plug-ins include this path (docs/extending/stable-headers.md). */
#include "algos/formats/msccl_plan.h"
