# What ./ipmi and ./ipmi.check share. It comes after common.sh.

user=fence
case ${1:--} in -*) ;; *) user=$1 && shift ;; esac
bmc=$(lookup bmc) || exit
IPMI_PASSWORD=$(lines bmc.password)
[ -n "$IPMI_PASSWORD" ] || fail "$conf/bmc.password has no password"
export IPMI_PASSWORD

# Of two options of the same name ipmitool takes the later, so these can replace ours.
options=
case $1 in -*) options=$* ;; esac
set -f
exec_power() { exec ipmitool -I lanplus -N 2 -R 2 -H "$bmc" -U "$user" -E $options chassis power "$1"; }
power() (begin && exec_power "$1")
