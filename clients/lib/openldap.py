"""As a program, it installs OpenLDAP, which the tests of logins start on free ports."""

import install

if __name__ == "__main__":
    try:
        install.debian_packages({"slapd": "slapd", "ldapmodify": "ldap-utils"})
    except install.Problem as problem:
        raise SystemExit(problem) from None
