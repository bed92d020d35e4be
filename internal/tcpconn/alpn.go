package tcpconn

// ALPN protocols (RFC 7301) of the two connections between a node and a relay. They are defined here
// because the relay, which dials them, must not import the PKI, which accepts them.
const (
	ALPNRelay     = "heddle-relay/1"
	ALPNRelayData = "heddle-relay-data/1"
)
