// Makes the library log the file `state.tmp` of the slot `lagging`, as if PostgreSQL had saved that slot.
#include "postgres.h"

#include "fmgr.h"

PG_MODULE_MAGIC;
PG_FUNCTION_INFO_V1(plant_state);

Datum plant_state(PG_FUNCTION_ARGS) {
  PG_RETURN_INT32(rename("pg_replslot/lagging/state.tmp", "pg_replslot/lagging/state"));
}
