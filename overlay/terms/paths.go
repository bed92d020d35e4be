package terms

import (
	"fmt"
	"time"

	"github.com/heddle-net/heddle/overlay"
)

// Path is the path to a peer as text. status, doctor, trace and the dashboard all print it.
type Path struct {
	Kind     overlay.PathKind
	Endpoint string `json:"-"`          // the address or the relay's name; "-" if there is neither
	Via      string `json:",omitempty"` // Endpoint as a phrase that follows Kind
	Reason   string
	RTT      string // "-" if it is unknown
	Loss     string
	Limit    string `json:",omitempty"` // set if the path does not carry all networks
}

// PathOf returns a path as text, or the zero Path for a peer that has none.
func PathOf(p overlay.PeerPath) Path {
	if p.Kind == "" {
		return Path{}
	}

	text := Path{Kind: p.Kind, Endpoint: "-", Reason: p.Reason, RTT: "-", Loss: fmt.Sprintf("%.0f%%", 100*p.Loss)}
	switch {
	case p.Kind == overlay.PathRelayed && p.Relay != "":
		text.Endpoint, text.Via = p.Relay, "through "+p.Relay
	case p.Addr.IsValid():
		text.Endpoint, text.Via = p.Addr.String(), "to "+p.Addr.String()
	}
	if p.RTT > 0 {
		text.RTT = p.RTT.Round(10 * time.Microsecond).String()
	}
	if p.EncryptedOnly {
		text.Limit = "encrypted networks only"
	}
	return text
}

// String returns the path as one phrase.
func (p Path) String() string {
	text := string(p.Kind)
	if p.Via != "" {
		text += " " + p.Via
	}
	if p.Reason != "" {
		text += " (" + p.Reason + ")"
	}
	if p.RTT != "-" {
		text += ", round trip " + p.RTT
	}
	text += ", " + p.Loss + " loss"
	if p.Limit != "" {
		text += ", " + p.Limit
	}
	return text
}
