package pki

import (
	"crypto/hmac"
	"crypto/rand"
	"crypto/sha256"
	"encoding/base32"
	"strings"

	"github.com/heddle-net/heddle/overlay"
)

// Token is a join token: the CA to trust, and a secret of which the managers store only a hash. Its
// role, expiry and uses are in the cluster state. Log it only through String, which hides the
// secret.
type Token struct {
	CA     [sha256.Size]byte // digest of the CA's certificate
	Secret [16]byte
}

const (
	tokenPrefix = "HDL1-"
	caLen       = 52 // length of the digest in base 32
	secretLen   = 26
)

var base32Lower = base32.NewEncoding("abcdefghijklmnopqrstuvwxyz234567").WithPadding(base32.NoPadding)

// NewToken generates a token for the cluster with the given CA certificate.
func NewToken(caDER []byte) Token {
	t := Token{CA: Digest(caDER)}
	_, _ = rand.Read(t.Secret[:]) // never fails
	return t
}

// TokenOf derives a token from a request ID, so that a retry after a lost response gets the same
// token.
func (c CA) TokenOf(request string) Token {
	t := Token{CA: Digest(c.Cert.Raw)}
	mac := hmac.New(sha256.New, c.Key.Seed())
	mac.Write([]byte("heddle join token\n" + request))
	copy(t.Secret[:], mac.Sum(nil))
	return t
}

// Text returns the full token: HDL1-CA-SECRET, with both parts in base 32.
func (t Token) Text() string {
	return tokenPrefix + base32Lower.EncodeToString(t.CA[:]) + "-" +
		base32Lower.EncodeToString(t.Secret[:])
}

// String returns the token without its secret, so that it is safe to log.
func (t Token) String() string {
	return tokenPrefix + base32Lower.EncodeToString(t.CA[:])[:8] + "…"
}

// ParseToken parses a token, ignoring case and surrounding whitespace.
func ParseToken(s string) (Token, error) {
	var t Token
	s = strings.ToLower(strings.TrimSpace(s))
	rest, ok := strings.CutPrefix(s, strings.ToLower(tokenPrefix))
	if !ok {
		return t, overlay.Errorf(overlay.Invalid,
			"invalid join token: it must start with %s; create one with `heddle token create worker` on a manager",
			tokenPrefix)
	}

	ca, secret, _ := strings.Cut(rest, "-")
	if len(ca) != caLen || len(secret) != secretLen {
		return t, overlay.Errorf(overlay.Invalid,
			"invalid join token: got %d characters, expected %d; check that it was copied exactly",
			len(s), len(tokenPrefix)+caLen+1+secretLen)
	}

	if !decodeBase32(t.CA[:], ca) || !decodeBase32(t.Secret[:], secret) {
		return Token{}, overlay.Errorf(overlay.Invalid,
			"invalid join token: it contains an invalid character; check that it was copied exactly")
	}
	return t, nil
}

// decodeBase32 decodes exactly len(dst) bytes and rejects non-zero trailing bits.
func decodeBase32(dst []byte, s string) bool {
	b, err := base32Lower.DecodeString(s)
	return err == nil && copy(dst, b) == len(dst) && base32Lower.EncodeToString(dst) == s
}

// Hash returns the hash of the secret, which is what the managers store.
func (t Token) Hash() []byte {
	h := sha256.Sum256(append([]byte("heddle join token\n"), t.Secret[:]...))
	return h[:]
}
