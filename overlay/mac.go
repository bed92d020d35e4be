package overlay

import "net"

// MAC is an Ethernet address. It is comparable and marshals as text.
type MAC [6]byte

// MACFrom turns random bytes into a locally administered unicast address.
func MACFrom(random [6]byte) MAC {
	const multicast, locallyAdministered = 0x01, 0x02
	random[0] = random[0]&^multicast | locallyAdministered
	return MAC(random)
}

// ParseMAC parses a 48-bit address in any form that [net.ParseMAC] accepts.
func ParseMAC(s string) (MAC, error) {
	hw, err := net.ParseMAC(s)
	if err != nil || len(hw) != 6 {
		return MAC{}, Errorf(Invalid, "invalid MAC address %q: use the form 02:42:ac:11:00:02", s)
	}
	return MAC(hw), nil
}

func (m MAC) String() string               { return net.HardwareAddr(m[:]).String() }
func (m MAC) IsZero() bool                 { return m == MAC{} }
func (m MAC) IsUnicast() bool              { return !m.IsZero() && m[0]&1 == 0 }
func (m MAC) MarshalText() ([]byte, error) { return []byte(m.String()), nil }

func (m *MAC) UnmarshalText(b []byte) error {
	v, err := ParseMAC(string(b))
	if err != nil {
		return err
	}
	*m = v
	return nil
}
