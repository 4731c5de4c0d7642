# Print "PATH BASE64_PEM" for each control-plane and kubelet certificate, omitting any private key in the same file.
root=/etc/kubernetes
for file in "$root"/pki/*.crt "$root"/ssl/*.crt /var/lib/kubelet/pki/kubelet-client-current.pem; do
    [ -f "$file" ] && echo "$file $(sed -n '/BEGIN CERTIFICATE/,/END CERTIFICATE/p' "$file" | base64 -w0)"
done
for file in "$root/admin.conf" "$root/controller-manager.conf" "$root/scheduler.conf" "$root/kubelet.conf"; do
    [ -f "$file" ] && echo "$file $(sed -n 's/^ *client-certificate-data: *//p' "$file" | head -n 1)"
done
exit 0
