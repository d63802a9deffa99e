export default function Home() {
  return <p>Welcome to Teaware.</p>;
}
