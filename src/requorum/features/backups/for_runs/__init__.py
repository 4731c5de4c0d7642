"""What a plan or a run takes from the stores besides its data: holds, keys and the backup's origin."""
