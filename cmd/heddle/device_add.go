package main

import (
	"cmp"
	"crypto/ecdh"
	"crypto/rand"
	"encoding/base64"
	"fmt"
	"io"
	"net"
	"net/netip"
	"strconv"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/heddle-net/heddle/internal/duration"
	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/local"
)

// deviceKeepalive keeps a NAT's mapping open, in seconds, so that workloads can reach an idle
// device.
const deviceKeepalive = 25

func deviceAddCmd(c *cli) *cobra.Command {
	var r overlay.AttachRequest
	var server hostPort
	cmd := &cobra.Command{
		Use: "add NAME --network NETWORK", Aliases: []string{"create"}, Args: oneArg("NAME"),
		Short: "Add a laptop or phone to a network, and print its WireGuard configuration",
		Long: `Add a laptop or phone to an overlay network, and print a configuration for the
WireGuard app or wg-quick. The device connects to this node, by default on
5382/udp, and gets an address and the DNS name NAME.

Only the configuration goes to stdout. If that is a terminal, a QR code for the
mobile apps follows on stderr.

This command generates the device's private key and does not store or send it,
so the configuration cannot be printed again. With --public-key, the private
key stays on the device, and repeating the command prints the same output.

If --if-not-exists finds the device, the configuration is printed only with
--public-key and without --expires. "device create" is an alias of this command.`,
		Example: `  heddle device add phone --network blue
  heddle device add laptop --network blue --expires 30d > blue.conf
  heddle device add laptop --network blue --public-key "$(wg pubkey < private.key)"`,
	}

	fs := cmd.Flags()
	trimmedFlag(fs, &r.Network, "network", "network",
		"network to add the device to, by name or ID; required", nonEmpty)
	trimmedFlag(fs, &r.Device.PublicKey, "public-key", "key",
		"the device's WireGuard public key (default: generate a key pair)", parsePublicKey)
	trimmedFlag(fs, &r.Device.Lifetime, "expires", "duration",
		"remove the device after this time, such as 8h or 30d (default: never)", parseLifetime)
	trimmedFlag(fs, &server, "endpoint", "host[:port]",
		"address or DNS name at which the device reaches this node (default: its advertise address)", parseHostPort)
	trimmedFlag(fs, &r.IP, "ip", "ip", "IPv4 address; allocated automatically if omitted", overlay.ParseAddr)
	trimmedFlag(fs, &r.IP6, "ip6", "ip", "IPv6 address; allocated automatically if omitted", overlay.ParseAddr)
	listFlag(fs, &r.Tags, "tag", "name", "tag by which network policies select the device", parseTag)
	addIfNotExists(cmd, "device")

	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		if r.Network == "" {
			return usagef(cmd, "no network specified; add --network NETWORK")
		}
		r.Name = args[0]
		r.Tags = overlay.SortTags(r.Tags)
		if err := overlay.ValidateName("device", r.Name); err != nil {
			return err
		}
		return c.addDevice(cmd, r, server)
	}
	return cmd
}

// addDevice adds a device and prints its configuration. It generates a key pair if r has no key.
func (c *cli) addDevice(cmd *cobra.Command, r overlay.AttachRequest, server hostPort) error {
	publicKey, privateKey := r.Device.PublicKey, ""
	if publicKey == (overlay.WireGuardKey{}) {
		key, err := ecdh.X25519().GenerateKey(rand.Reader)
		if err != nil {
			return fmt.Errorf("failed to generate a WireGuard key: %w", err)
		}
		privateKey = base64.StdEncoding.EncodeToString(key.Bytes())
		copy(publicKey[:], key.PublicKey().Bytes())
	}

	reply, created, err := deviceCreation(r, publicKey, c.now()).run(c, cmd)
	if err != nil {
		return err
	}
	if !created {
		// Only a repeated attach returns the configuration, and the daemon refuses any other.
		if isRepeatable := privateKey == "" && r.Device.Lifetime == 0; !isRepeatable {
			return nil
		}
		if reply, err = send(c, cmd, (*local.Client).Attach, r); err != nil {
			return err
		}
	}

	config := deviceConfig(reply, privateKey, server)
	if _, err := io.WriteString(c.out, config); err != nil {
		return fmt.Errorf("failed to write the configuration: %w; run `heddle device rm %s`, and add the device again", err, r.Name)
	}
	if privateKey != "" && isTerminal(c.out) {
		enableEscapes(c.err)
		code, err := terminalQR(config)
		if err != nil {
			c.note("warning: failed to encode the configuration as a QR code: %v", err)
		}
		fmt.Fprint(c.err, code)
	}

	if len(reply.Silent) > 0 {
		c.note("warning: some nodes did not acknowledge device %s in time, and may not reach it yet: %s",
			r.Name, overlay.Several(reply.Silent))
	}
	if reply.Tunnel.Internal {
		c.note("warning: network %s is internal, so its DNS server resolves no external names; remove the DNS line if the device needs them while it is connected", reply.Endpoint.NetworkName)
	}
	c.note("note: the device uses this node for all DNS while its tunnel is on; switch the tunnel off if the node is down, or the device has expired or was removed")
	return nil
}

// deviceConfig returns a configuration in the format of wg-quick(8), which the WireGuard apps
// import. privateKey is "" if the key is only on the device.
func deviceConfig(reply overlay.AttachReply, privateKey string, server hostPort) string {
	var addrs, dns, subnets []string
	for _, p := range reply.Endpoint.Addresses() {
		addrs = append(addrs, netip.PrefixFrom(p.Addr(), p.Addr().BitLen()).String())
	}
	for _, a := range reply.Settings.Nameservers {
		dns = append(dns, a.String())
	}
	for _, p := range reply.Tunnel.Subnets {
		subnets = append(subnets, p.String())
	}

	keyLine := "PrivateKey = " + privateKey
	if privateKey == "" {
		keyLine = "# PrivateKey = (add the device's private key here)"
	}
	dns = append(dns, reply.Settings.Search...) // wg-quick treats names in this line as search domains

	return fmt.Sprintf(`[Interface]
%s
Address = %s
DNS = %s
MTU = %d

[Peer]
PublicKey = %s
Endpoint = %s
AllowedIPs = %s
PersistentKeepalive = %d
`,
		keyLine, strings.Join(addrs, ", "), strings.Join(dns, ", "), overlay.DeviceMTU,
		reply.Tunnel.PublicKey, server.or(reply.Tunnel), strings.Join(subnets, ", "), deviceKeepalive)
}

// parsePublicKey does not quote a malformed value, which may be a mistyped private key.
func parsePublicKey(option, s string) (k overlay.WireGuardKey, err error) {
	if k.UnmarshalText([]byte(s)) != nil {
		return k, overlay.Errorf(overlay.Invalid,
			"invalid %s: expected 44 characters of base64, as printed by `wg pubkey`", option)
	}
	return k, k.Validate()
}

// parseLifetime parses a Go duration, or a number of days such as 30d.
func parseLifetime(option, s string) (time.Duration, error) {
	d, err := duration.Parse(s)
	if err != nil || d < time.Second || d > overlay.MaxDeviceLifetime {
		return 0, overlay.Errorf(overlay.Invalid,
			"invalid %s %q: expected a duration from 1s to 3650d, such as 8h or 30d", option, s)
	}
	return d, nil
}

// hostPort is an address or DNS name with a port. Either may be "".
type hostPort struct{ host, port string }

// or returns h as text, with its missing parts taken from the node's end of the tunnel.
func (h hostPort) or(node *overlay.DeviceTunnel) string {
	return net.JoinHostPort(cmp.Or(h.host, node.Host, node.Endpoint.Addr().String()),
		cmp.Or(h.port, strconv.Itoa(int(node.Endpoint.Port()))))
}

func parseHostPort(option, s string) (h hostPort, err error) {
	validPort := true
	if h.host, h.port, err = net.SplitHostPort(s); err == nil {
		port, err := strconv.ParseUint(h.port, 10, 16)
		validPort = err == nil && port != 0
	} else {
		h = hostPort{host: strings.TrimSuffix(strings.TrimPrefix(s, "["), "]")}
	}

	addr, err := netip.ParseAddr(h.host)
	isAddr := err == nil && addr.Zone() == ""
	validHost := isAddr || overlay.IsHostName(h.host)
	if !validHost || !validPort {
		return hostPort{}, overlay.Errorf(overlay.Invalid,
			"invalid %s %q: expected an IP address or DNS name with an optional port, such as vpn.example.com:5382", option, s)
	}
	return h, nil
}
