/* pack_old.c - the migration of packs that earlier releases wrote. */
#include "nn/data/formats/pack.h"

bool pack_migrate(uint32_t version, uint32_t *traits)
{
    /* Version 2 (e98d41f and 81d4c50) has the layout of version 3, but no traits. Its images always count as
     * photographs, whatever their source was. */
    *traits = DATA_PHOTOGRAPHS;
    return version == 2;
}
