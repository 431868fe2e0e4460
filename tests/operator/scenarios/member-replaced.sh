# A member that has lost its volume is replaced, and keeps its audit log.
use_cluster
new_tenant shop
member_id() { on main-1 endpoint status -w json | grep -oP '"member_id":\K\d+'; }
old=$(member_id) marker=before-$SRANDOM
is_audited() { grep -rl "$marker" "$(volume audit-main-1)"; }
on main-1 role add "$marker"
eventually is_audited

start_checker shop
lose_volumes main-1
within 300 is_healthy main
finish_checker replacement
has_voters 3
new=$(member_id)
[[ $new != "$old" ]]
via=$(url main-1.main-members) eventually has_key shop
is_audited
