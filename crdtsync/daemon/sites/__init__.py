"""How a site joins an office with an invitation.

| module      | job                                                                 |
|-------------|---------------------------------------------------------------------|
| `messages`  | defines what the two send each other                                |
| `reception` | answers at the office, and signs the site's certificate             |
| `joining`   | leads the site through the steps below                              |
| `directory` | keeps what the site has got, in its data directory                  |

1. The site asks for the shared file, and checks its database against that.  Neither side has written anything yet.
2. It stores a new private key.
3. It accepts.  The office stores the certificate, which uses the invitation up, and its hub gains the site.
4. It stores the certificate, and last the file which says that it has joined.

The office answers a used invitation only for the key that has used it, so every step can be repeated.
"""
