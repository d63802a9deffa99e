#!/bin/sh
# Stops a Kubo node from serving and announcing its blocks, from its next start on. See docs/storage.md.
set -e
ipfs config --json Bitswap.Libp2pEnabled false
ipfs config --json Provide.Enabled false
ipfs config Addresses.Gateway /ip4/127.0.0.1/tcp/8080
