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

// Authenticator gives a session cookie to browsers that present a key.
type Authenticator struct {
	cookieName string // random, because all ports of a host share cookies
	singleUse  bool   // the key works only once
	requireTLS bool   // the cookie is sent only over TLS

	mu       sync.Mutex
	keyHash  [sha256.Size]byte    // zero once a single-use key is spent
	sessions map[string]time.Time // expiry, by session ID
}

// Limits of the sessions.
const (
	sessionLifetime = 12 * time.Hour
	maxSessions     = 100
)

// OneTime returns an Authenticator for local use, and its single-use key.
func OneTime() (a *Authenticator, key string) {
	key = rand.Text()
	return newAuthenticator(key, true, false), key
}

// ByToken returns an Authenticator that accepts a shared token. It requires TLS.
func ByToken(token string) *Authenticator { return newAuthenticator(token, false, true) }

func newAuthenticator(key string, singleUse, requireTLS bool) *Authenticator {
	return &Authenticator{
		cookieName: "heddle-" + rand.Text()[:8],
		singleUse:  singleUse,
		requireTLS: requireTLS,
		keyHash:    sha256.Sum256([]byte(key)),
		sessions:   map[string]time.Time{},
	}
}

// securityHeaders are set on every response.
var securityHeaders = map[string]string{
	"Content-Security-Policy": "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; connect-src 'self'; base-uri 'none'; form-action 'self'; frame-ancestors 'none'",
	"X-Content-Type-Options":  "nosniff",
	"Referrer-Policy":         "no-referrer",
	"Cache-Control":           "no-store",
}

// protect wraps h with authentication and security headers.
func (a *Authenticator) protect(h http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		for name, value := range securityHeaders {
			w.Header().Set(name, value)
		}

		switch {
		case r.URL.Path == "/enter":
			a.login(w, r)
		case a.hasSession(r):
			h.ServeHTTP(w, r)
		default:
			a.deny(w)
		}
	})
}

//go:embed enter.html
var loginForm []byte

// deny responds with status 403 and explains how to sign in.
func (a *Authenticator) deny(w http.ResponseWriter) {
	if a.singleUse {
		http.Error(w, "This link has already been used. Run `heddle dashboard` to get a new one.",
			http.StatusForbidden)
		return
	}
	w.Header().Set("Content-Type", "text/html; charset=utf-8")
	w.WriteHeader(http.StatusForbidden)
	_, _ = w.Write(loginForm)
}

// login exchanges a key for a session cookie.
func (a *Authenticator) login(w http.ResponseWriter, r *http.Request) {
	key := r.URL.Query().Get("key")
	if !a.singleUse { // a URL would leave the token in the browser's history
		key = r.PostFormValue("key")
	}
	session, ok := a.startSession(key, time.Now())
	if !ok {
		a.deny(w)
		return
	}

	http.SetCookie(w, &http.Cookie{
		Name:     a.cookieName,
		Value:    session,
		Path:     "/",
		HttpOnly: true,
		Secure:   a.requireTLS,
		SameSite: http.SameSiteStrictMode,
		MaxAge:   int(sessionLifetime / time.Second),
	})

	// A redirect would be treated as coming from the site that had the link, so the browser would
	// withhold the SameSite cookie.
	w.Header().Set("Refresh", "0; url=./")
	w.Header().Set("Content-Type", "text/plain; charset=utf-8")
	_, _ = w.Write([]byte("Welcome.\n"))
}

// startSession starts a session and returns its ID, if the key is correct.
func (a *Authenticator) startSession(key string, now time.Time) (id string, ok bool) {
	sum := sha256.Sum256([]byte(key))
	a.mu.Lock()
	defer a.mu.Unlock()

	if subtle.ConstantTimeCompare(sum[:], a.keyHash[:]) != 1 {
		return "", false
	}
	if a.singleUse {
		a.keyHash = [sha256.Size]byte{}
	}

	for old, expiry := range a.sessions {
		if now.After(expiry) || len(a.sessions) >= maxSessions {
			delete(a.sessions, old)
		}
	}

	id = rand.Text()
	a.sessions[id] = now.Add(sessionLifetime)
	return id, true
}

func (a *Authenticator) hasSession(r *http.Request) bool {
	c, err := r.Cookie(a.cookieName)
	if err != nil {
		return false
	}

	a.mu.Lock()
	defer a.mu.Unlock()
	expiry, ok := a.sessions[c.Value]
	return ok && time.Now().Before(expiry)
}
