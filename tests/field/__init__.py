"""The field campaign: recover etcd on lab hosts that vary as real ones do."""
