"""What every package needs: errors, messages, shell words, stored JSON and the operator's input."""
