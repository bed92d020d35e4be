package dashboard

import (
	"crypto/rand"
	"crypto/sha256"
	"crypto/subtle"
	_ "embed"
	"net/http"
	"sync"
	"time"
)

// Door lets browsers in that have shown a key. They are known by a cookie from then on.
type Door struct {
	cookie string // its name: browsers give one to all ports of a host
	once   bool   // the key opens one time
	tls    bool   // the cookie never travels in the clear

	mu   sync.Mutex
	key  [sha256.Size]byte // its sum; zero: it has been used
	open map[string]time.Time
}

// How long, and how many, browsers are let in by one key.
const (
	visit       = 12 * time.Hour
	maxVisitors = 100
)

// OneTime is a door for this machine, with a key that opens once.
func OneTime() (d *Door, key string) {
	key = rand.Text()
	return newDoor(key, true, false), key
}

// ByToken is a door for the network, to be used with TLS.
func ByToken(token string) *Door { return newDoor(token, false, true) }

func newDoor(key string, once, tls bool) *Door {
	return &Door{
		cookie: "heddle-" + rand.Text()[:8], once: once, tls: tls,
		key: sha256.Sum256([]byte(key)), open: map[string]time.Time{},
	}
}

// guard serves h to those who were let in, and lets in who has the key.
func (d *Door) guard(h http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		for name, value := range map[string]string{
			"Content-Security-Policy": "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; connect-src 'self'; base-uri 'none'; form-action 'self'; frame-ancestors 'none'",
			"X-Content-Type-Options":  "nosniff",
			"Referrer-Policy":         "no-referrer",
			"Cache-Control":           "no-store",
		} {
			w.Header().Set(name, value)
		}
		switch {
		case r.URL.Path == "/enter":
			d.enter(w, r)
		case d.knows(r):
			h.ServeHTTP(w, r)
		default:
			d.refuse(w)
		}
	})
}

//go:embed enter.html
var keyForm []byte

// refuse says how to get in.
func (d *Door) refuse(w http.ResponseWriter) {
	if d.once {
		http.Error(w, "This link was used already. Type `heddle dashboard` for a new one.",
			http.StatusForbidden)
		return
	}
	w.Header().Set("Content-Type", "text/html; charset=utf-8")
	w.WriteHeader(http.StatusForbidden)
	_, _ = w.Write(keyForm)
}

// enter takes a key, and has the browser known by a cookie.
func (d *Door) enter(w http.ResponseWriter, r *http.Request) {
	key := r.URL.Query().Get("key")
	if !d.once { // an address stays in the browser's history
		key = r.PostFormValue("key")
	}
	name, ok := d.admit(key, time.Now())
	if !ok {
		d.refuse(w)
		return
	}
	http.SetCookie(w, &http.Cookie{
		Name: d.cookie, Value: name, Path: "/", HttpOnly: true, Secure: d.tls,
		SameSite: http.SameSiteStrictMode, MaxAge: int(visit / time.Second),
	})
	// A redirect would count as the other site's that the link was on, which has no cookie.
	w.Header().Set("Refresh", "0; url=./")
	w.Header().Set("Content-Type", "text/plain; charset=utf-8")
	_, _ = w.Write([]byte("Welcome.\n"))
}

// admit gives a name to a browser that has the key.
func (d *Door) admit(key string, now time.Time) (name string, ok bool) {
	sum := sha256.Sum256([]byte(key))
	d.mu.Lock()
	defer d.mu.Unlock()
	if subtle.ConstantTimeCompare(sum[:], d.key[:]) != 1 {
		return "", false
	}
	if d.once {
		d.key = [sha256.Size]byte{}
	}
	for name, until := range d.open {
		if now.After(until) || len(d.open) >= maxVisitors {
			delete(d.open, name)
		}
	}
	name = rand.Text()
	d.open[name] = now.Add(visit)
	return name, true
}

func (d *Door) knows(r *http.Request) bool {
	c, err := r.Cookie(d.cookie)
	if err != nil {
		return false
	}
	d.mu.Lock()
	defer d.mu.Unlock()
	until, ok := d.open[c.Value]
	return ok && time.Now().Before(until)
}
