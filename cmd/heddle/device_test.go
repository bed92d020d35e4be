package main

import (
	"image"
	"image/draw"
	"net/netip"
	"strings"
	"testing"
	"time"

	qr "github.com/piglig/go-qr"

	"github.com/heddle-net/heddle/overlay"
)

var deviceReply = overlay.AttachReply{
	Endpoint: overlay.Endpoint{IPv4: netip.MustParsePrefix("10.70.0.3/24"), IPv6: netip.MustParsePrefix("fd70::3/64")},
	Settings: overlay.Settings{Nameservers: []netip.Addr{netip.MustParseAddr("10.70.0.1")}, Search: []string{"heddle.internal"}},
	Tunnel: &overlay.DeviceTunnel{
		PublicKey: overlay.WireGuardKey{9}, Endpoint: netip.MustParseAddrPort("[2001:db8::1]:5382"),
		Subnets: []netip.Prefix{netip.MustParsePrefix("10.70.0.0/24"), netip.MustParsePrefix("fd70::/64")},
	},
}

func TestDeviceConfig(t *testing.T) {
	const want = `[Interface]
PrivateKey = SECRET
Address = 10.70.0.3/32, fd70::3/128
DNS = 10.70.0.1, heddle.internal
MTU = 1280

[Peer]
PublicKey = CQAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAA=
Endpoint = [2001:db8::1]:5382
AllowedIPs = 10.70.0.0/24, fd70::/64
PersistentKeepalive = 25
`
	if got := deviceConfig(deviceReply, "SECRET", hostPort{}); got != want {
		t.Errorf("got\n%s\nwant\n%s", got, want)
	}
}

// The characters that a terminal shows decode to the configuration.
func TestTerminalQR(t *testing.T) {
	config := deviceConfig(deviceReply, overlay.WireGuardKey{1, 2, 3}.String(), hostPort{})
	code, err := terminalQR(config)
	if err != nil {
		t.Fatal(err)
	}
	lines := strings.Split(strings.Trim(strings.NewReplacer("\x1b[30;107m", "", "\x1b[0m", "").Replace(code), "\n"), "\n")
	width := len([]rune(lines[0]))
	if width > 80 {
		t.Errorf("the code is %d characters wide, want at most 80", width)
	}
	const scale = 4
	screen := image.NewGray(image.Rect(0, 0, width*scale, 2*len(lines)*scale))
	draw.Draw(screen, screen.Rect, image.White, image.Point{}, draw.Src)
	for y, line := range lines {
		for x, char := range []rune(line) {
			for half, dark := range []string{"▀█", "▄█"} {
				if strings.ContainsRune(dark, char) {
					at := image.Pt(x, 2*y+half).Mul(scale)
					draw.Draw(screen, image.Rect(0, 0, scale, scale).Add(at), image.Black, image.Point{}, draw.Src)
				}
			}
		}
	}
	if got, err := qr.Decode(screen); err != nil || got != config {
		t.Errorf("decoded %q, %v; want %q", got, err, config)
	}
}

func TestParseLifetime(t *testing.T) {
	for text, want := range map[string]time.Duration{
		"8h": 8 * time.Hour, "30d": 30 * 24 * time.Hour, "1s": time.Second, "3650d": overlay.MaxDeviceLifetime,
		"": 0, "0": 0, "0d": 0, "-1h": 0, "1ms": 0, "d": 0, "3651d": 0, "99999999999999d": 0, "1.5d": 0, "30": 0,
	} {
		if got, err := parseLifetime("--expires", text); got != want || (err == nil) != (want != 0) {
			t.Errorf("%q: got %v, %v; want %v", text, got, err, want)
		}
	}
}

func TestParsePublicKey(t *testing.T) {
	valid := overlay.WireGuardKey{9}.String()
	for text, ok := range map[string]bool{valid: true, valid[1:]: false, "": false, overlay.WireGuardKey{}.String(): false} {
		if _, err := parsePublicKey("--public-key", text); (err == nil) != ok {
			t.Errorf("%q: got error %v", text, err)
		}
	}
}

var deviceEndpoints = map[string]string{
	"vpn.example.com": "vpn.example.com:5382", "vpn.example.com:443": "vpn.example.com:443",
	"192.0.2.7": "192.0.2.7:5382", "fd00::1": "[fd00::1]:5382", "[fd00::1]": "[fd00::1]:5382", "[fd00::1]:1": "[fd00::1]:1",
	"": "", ":1": "", "a:0": "", "a:": "", "a:65536": "", "192.0.2": "", "a\nPostUp = id": "", "fe80::1%a\nb": "",
}

func TestParseHostPort(t *testing.T) {
	for text, want := range deviceEndpoints {
		h, err := parseHostPort("--endpoint", text)
		if got := h.or(deviceReply.Tunnel); (err == nil) != (want != "") || err == nil && got != want {
			t.Errorf("%q: got %q, %v; want %q", text, got, err, want)
		}
	}
}

// wg-quick runs commands from its configuration, so an endpoint must not be able to add a line.
func FuzzParseHostPort(f *testing.F) {
	for text := range deviceEndpoints {
		f.Add(text)
	}
	f.Fuzz(func(t *testing.T, text string) {
		h, err := parseHostPort("--endpoint", text)
		if got := h.or(deviceReply.Tunnel); err == nil && strings.ContainsAny(got, "\r\n\t #=") {
			t.Errorf("%q was accepted as %q", text, got)
		}
	})
}
