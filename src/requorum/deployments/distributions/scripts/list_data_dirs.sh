# Prints each data dir that is set for the distribution $1, whose unit is $2, in the files under $3 (normally /etc).
# Nothing else is printed, because these files also hold the cluster's token.
unit=$3/systemd/system/$2.service
config=$3/rancher/$1/config.yaml
grep -hsv '^[[:space:]]*#' "$unit".d/*.conf "$unit" "$unit.env" "$3/default/$2" "$3/init.d/$2" "$config".d/* "$config" |
    tr '\134\n' '  ' |
    grep -Eo "(data-dir|DATA_DIR|[[:space:]'\"]-d)[[:space:]'\":=]*('/[^']*|\"/[^\"]*|/[^[:space:]'\"]*)" |
    sed 's,^[^/]*,,' |
    head -n 8
