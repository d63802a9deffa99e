import Link from "next/link";

export const dynamic = "force-dynamic";
export const metadata = { title: "Teaware" };

export default function Layout({ children }) {
  const links = ["blog", "shop", "prices"].map((name) => <Link key={name} href={`/${name}`}>{name}</Link>);
  return (
    <html lang="en">
      <body>
        <header><nav>{links}</nav></header>
        <main>{children}</main>
        <footer>All rights reserved</footer>
      </body>
    </html>
  );
}
