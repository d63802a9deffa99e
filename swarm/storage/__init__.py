"""Local block storage and the IPFS client."""
