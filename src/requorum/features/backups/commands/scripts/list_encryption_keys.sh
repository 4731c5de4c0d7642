# Print the providers and the "name:" fields of an EncryptionConfiguration, in YAML or JSON. Base64 has no colon, so no
# part of a key can match. An alias is printed as a name that starts with "*".
# Arguments: FILE
[ -f "$1" ] && [ -r "$1" ] || { echo "the file is missing or unreadable" >&2; exit 1; }
tr '\r' '\n' < "$1" | sed -E 's/(^|[[:space:]])#.*//; s/(:|-) +\*/ name: */' | tr -d "\"'" |
    grep -aoE '(aescbc|aesgcm|secretbox|kms|identity) *:|name *:[^:,}]*'
exit 0
