# A move survives the death of the operator and of either leader in this phase.
interrupt_moves Aborting
